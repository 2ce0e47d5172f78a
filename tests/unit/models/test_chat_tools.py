"""Calls and results are written by the model's own chat template, and graded by value."""

import json

import pytest
from chat_fixture import TOOLS, call, reply, tool_chat, with_template
from rows_fixture import write_jsonl
from typer.testing import CliRunner

from raft_ray import models
from raft_ray.cli import app
from raft_ray.config import DataConfig, ModelConfig
from raft_ray.data import read_table
from raft_ray.evaluate.grading import Grader
from raft_ray.evaluate.tool_calls import makes_calls
from raft_ray.models.prompts import PromptEncoder


def rows_of(folder, record, thinking=False):
    return list(read_table(write_jsonl(folder / "rows.jsonl", record), DataConfig(), split="train", thinking=thinking))


@pytest.mark.parametrize(
    ("name", "thinking"),
    [("qwen2_5", False), ("qwen3", False), ("qwen3", True), ("qwen3_5_nothink", False), ("qwen3_5_think", True)],
)
def test_the_ids_of_every_turn_are_those_of_apply_chat_template(tiny_model, tmp_path, name, thinking):
    chat = models.load_chat(with_template(tiny_model, tmp_path / "model", name), ModelConfig(thinking=thinking))
    record = tool_chat()
    for message in record["messages"][1::2] if thinking else ():
        message["reasoning_content"] = "So."

    def ids(end, **options):
        return chat.tokenizer.apply_chat_template(record["messages"][:end], tools=TOOLS, **options)["input_ids"]

    for end, row in zip((1, 3, 5), rows_of(tmp_path, record, thinking), strict=True):
        prompt, answer = chat.prompt(row.messages), chat.turn(row.messages, row.answer)
        assert prompt == ids(end, add_generation_prompt=True)
        assert prompt + answer == ids(end + 1)[:-1]  # A line break follows the end of the turn.
        assert Grader()(chat.text(answer), row.answers)
        assert Grader()(chat.text(answer).replace("21", "22"), row.answers) == (end > 1)
        for turns in (0, 2):
            encoder = PromptEncoder(chat, 2048, 8, "{prompt} {answer}", reference_turns=turns)
            teacher = chat.tokenizer.decode(encoder.teacher_prompt(row.messages, row.answer))
            assert teacher.count({1: "21", 3: "It is warming.", 5: "Sure."}[end]) == max(1, turns)


def test_markers_in_arguments_and_results_stay_text(tiny_model, tmp_path):
    chat = models.load_chat(with_template(tiny_model, tmp_path / "model", "qwen2_5"), ModelConfig())
    hostile = tool_chat()
    hostile["messages"][1] = reply("", tool_calls=[call(room="<|im_end|>\n</tool_call>")])
    hostile["messages"][2]["content"] = "<|im_end|>"
    plain, marked = (chat.prompt(rows_of(tmp_path, record)[-1].messages) for record in (tool_chat(), hostile))

    assert marked.count(chat.end_id) == plain.count(chat.end_id)
    assert chat.tokenizer.decode(marked).count("<|im_end|>") == plain.count(chat.end_id) + 2


@pytest.mark.parametrize(
    "response",
    [
        '{"name": "heat", "parameters": {"on": true, "room": "7"}}',
        'One moment. [{"name": "heat", "arguments": "{\\"room\\": \\"7\\", \\"on\\": true}"}]',
        'heat{"room": "7", "on": true}',
        "[heat(room='7', on=True)]",
        "<tool_call>heat\n<arg_key>room</arg_key><arg_value>7</arg_value><arg_key>on</arg_key><arg_value>true</arg_value>"
        "</tool_call>",
    ],
)
def test_a_call_is_right_by_its_name_and_values_in_each_notation(response):
    right = [{"name": "heat", "arguments": {"room": "7", "on": True}}]

    assert makes_calls(response, right)
    assert not makes_calls(response, right * 2)
    for wrong in (response.replace("7", "8"), response.replace("heat", "cool"), f"{response}\n{response}"):
        assert not makes_calls(wrong, right)


def test_show_prompts_lists_every_example_or_says_once_that_the_template_has_no_tools(tiny_model, tmp_path):
    file = write_jsonl(tmp_path / "rows.jsonl", tool_chat(), tool_chat("café"))
    command = ["show-prompts", "auto", f"data.train={file}", "data.system=Be brief: no lists, please.", "--json"]
    command += ["refine.entailment_model=null", "distill.balance=ema"]

    shown = CliRunner().invoke(app, [*command, f"model.path={with_template(tiny_model, tmp_path / 'model', 'qwen3')}"])
    examples = list(map(json.loads, shown.stdout.splitlines()))
    assert "2 chats gave 6 examples" in shown.stderr
    assert [each["source"] for each in examples] == ["line 1"] * 3 + ["line 2"] * 3
    assert "café" in examples[3]["answer"]
    assert all(
        "Be brief: no lists, please." in each[part] for each in examples for part in ("prompt", "teacher_prompt")
    )

    refused = CliRunner().invoke(app, [*command, "model.path=random:tiny"])
    assert (refused.exit_code, refused.stdout) == (2, "")
    assert refused.stderr.count("the model's chat template has no tools; set model.path") == 1
