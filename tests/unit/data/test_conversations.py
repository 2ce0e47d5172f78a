"""Chats give an example for each trained turn, and the shapes of other trainers are read."""

import json
import pickle

import pytest
from chat_fixture import TOOLS, call, reply, result, tool_chat, user
from hypothesis import given
from hypothesis import strategies as st
from rows_fixture import read_as_release, write_jsonl

from raft_ray.checks.notes import unread_passages
from raft_ray.config import ColumnsConfig, Config, DataConfig, OnBadRow, Turns
from raft_ray.data import read_table
from raft_ray.data.chats.tools import split_calls, structured_chat
from raft_ray.data.tally import Tally, describe_tally
from raft_ray.distill.order import RowOrder
from raft_ray.errors import DataError
from raft_ray.evaluate.validation import validation_rows
from raft_ray.models.prompts import EncodedRow, EncodedRows
from raft_ray.refine.export import export
from raft_ray.refine.refiner import unrefined
from raft_ray.refine.schema import refined_table, write_part

FIRST, SECOND = [user("Q1"), reply("A1")], [user("Q2"), reply("A2")]
LONG = " ".join(f"word{number}" for number in range(30))


@pytest.fixture
def read(tmp_path):
    def table(*records, split="train", thinking=False, **keys):
        file = write_jsonl(tmp_path / "rows.jsonl", *records)
        return read_table(file, DataConfig(**keys), split=split, thinking=thinking)

    return table


def texts(table):
    return [" ".join([*(message["content"] for message in row.messages), ">", row.answer]) for row in table]


def chat_of(number, turns):
    return {"messages": [each for turn in range(turns) for each in (user(f"Q{number}.{turn}"), reply(f"A{turn}"))]}


@pytest.mark.parametrize(
    ("record", "examples", "counted"),
    [
        ({"messages": FIRST + SECOND}, ["Q1 > A1", "Q1 A1 Q2 > A2"], Tally.chats),
        ({"messages": [*FIRST, user("Bye")]}, ["Q1 > A1"], Tally.closing),
        ({"messages": [*FIRST, user("Q2")], "answer": "A2"}, ["Q1 > A1", "Q1 A1 Q2 > A2"], Tally.chats),
        ({"messages": [*FIRST, reply("More")]}, ["Q1 > A1\n\nMore"], Tally.joined),
        ({"messages": [reply("Hi"), *FIRST]}, ["Hi Q1 > A1"], Tally.context),
        ({"messages": [user("Q1"), reply("A1", weight=0), *SECOND]}, ["Q1 A1 Q2 > A2"], Tally.context),
        ({"messages": [*FIRST, user("Q2"), reply("A2", train=False)]}, ["Q1 > A1"], Tally.context),
        (
            {"messages": [user([{"type": "text", "value": "Q1"}], loss_weight=0.0), reply("A1", loss_weight=1.0)]},
            ["Q1 > A1"],
            Tally.chats,
        ),
        (
            {"system": "S", "instruction": "Q2", "output": "A2", "history": [["Q1", "A1"]]},
            ["S Q1 > A1", "S Q1 A1 Q2 > A2"],
            Tally.chats,
        ),
        ({"prompt": [*FIRST, user("Q2")], "completion": [reply("A2")]}, ["Q1 A1 Q2 > A2"], Tally.context),
        ({"prompt": [user("Q1")], "reward_model": {"ground_truth": 7}}, ["Q1 > 7"], None),
        ({"prompt": "Q1", "chosen": "A1", "rejected": LONG}, ["Q1 > A1"], Tally.chosen),
        ({"prompt": "Q1", "chosen": FIRST, "rejected": [user("Q1"), reply(LONG)]}, ["Q1 > A1"], Tally.chosen),
        ({"prompt": [user("Q1")], "chosen": [reply("A1")], "rejected": [reply(LONG)]}, ["Q1 > A1"], Tally.chosen),
        (
            {"conversations": [{"from": "human", "value": "Q1"}], "chosen": {"from": "gpt", "value": "A1"}},
            ["Q1 > A1"],
            Tally.chosen,
        ),
        ({"messages": [user("Q1"), reply("A1", reasoning_content=LONG)]}, ["Q1 > A1"], Tally.reasoning_dropped),
    ],
)
def test_a_record_gives_its_examples_and_what_was_changed_is_counted(read, record, examples, counted):
    table = read(record)

    assert texts(table) == texts(read(record, split="test")) == examples
    assert table.tally[counted] == (counted is not None)
    assert not table.unread


def test_the_last_turn_alone_is_a_choice_that_is_told(read):
    table = read({"messages": FIRST + SECOND}, turns=Turns.last)

    assert texts(table) == ["Q1 A1 Q2 > A2"]
    assert describe_tally(table.tally)[0] == "1 chat gave 1 example"
    assert table.tally[Tally.not_last] == 1


def test_a_stored_run_reads_the_rows_that_it_began_with(tmp_path):
    records = {"messages": FIRST + SECOND, "label": False}, tool_chat(), {"messages": [*FIRST, user("Bye")]}
    file = write_jsonl(tmp_path / "rows.jsonl", *records, {"prompt": "Iron?", "answer": "<think>Ferrum.</think>Fe"})
    table = read_as_release(1, file, on_bad_row=OnBadRow.skip)

    assert texts(table) == ["Q1 A1 Q2 > A2"]
    assert [row.line for row in table.bad] == [2, 3, 4]


@pytest.mark.parametrize("mark", [{"label": False}, {"Label": "FALSE"}, {"kto_tag": False}])
@pytest.mark.parametrize(
    "shape", [{"messages": SECOND}, {"prompt": "Q", "completion": "A"}, {"query": "Q", "output": "A"}]
)
def test_rows_marked_as_bad_are_left_out_in_every_shape(read, shape, mark):
    table = read({"messages": FIRST, "label": True}, shape | mark)

    assert (texts(table), table.tally[Tally.marked_bad]) == (["Q1 > A1"], 1)
    with pytest.raises(DataError, match="no example is left: rows that `label` or `kto_tag` marks as bad"):
        read(shape | mark)


def test_a_label_that_is_the_answer_marks_nothing(read):
    assert texts(read({"prompt": "Q", "label": "false"}, columns=ColumnsConfig(answer="label"))) == ["Q > false"]


@pytest.mark.parametrize(
    ("record", "said"),
    [
        ({"messages": FIRST, "audios": ["a.wav"]}, "has audio"),
        ({"prompt": "<video>Q", "answer": "A", "video": "a.mp4"}, "has video"),
        ({"text": LONG}, "plain document.* a model writes questions about documents"),
        ({"messages": [user("Q"), reply("A", weight=0.5)]}, "write 1 or 0"),
        ({"messages": [user("Q"), reply("", tool_calls=[{"name": "f", "arguments": "{"}])]}, "message 2 is not JSON"),
        ({"prompt": "Q", "answer": "A", "history": "earlier"}, "not a list of .question, answer. pairs"),
    ],
)
def test_what_cannot_be_trained_is_refused_with_its_cause(read, record, said):
    with pytest.raises(DataError, match=said):
        read(record)


def test_reasoning_becomes_the_thinking_of_its_own_turn_only(read):
    thought = "<think>\nWhy.\n</think>\n\n"
    chat = {"messages": [user("Q1"), reply("A1", reasoning_content="Why."), *SECOND]}
    assert texts(read(chat, thinking=True)) == [f"Q1 > {thought}A1", "Q1 A1 Q2 > A2"]

    row = {"Question": "Q", "Long_CoT": "Why.", "Response": "A"}
    assert texts(read(row, thinking=True, columns=ColumnsConfig(reasoning="Long_CoT"))) == [f"Q > {thought}A"]
    advice = unread_passages("rows", read(row | {"Long_CoT": LONG}))
    assert advice.endswith("data.columns.reasoning=Long_CoT model.thinking=true")


@pytest.mark.parametrize("split", ["train", "test"])
def test_a_system_prompt_is_given_to_rows_without_one(read, tmp_path, split):
    (tmp_path / "system.txt").write_text("Be kind.\n")
    for system in ("Be kind.", str(tmp_path / "system.txt")):
        table = read({"messages": FIRST}, {"system": "Own.", "messages": SECOND}, system=system, split=split)
        assert texts(table) == ["Be kind. Q1 > A1", "Own. Q2 > A2"]


def test_sharegpt_has_the_same_calls_as_openai(read):
    function = {"name": "heat", "arguments": {"room": "attic"}}
    turns = [("human", "Q"), ("function_call", json.dumps(function)), ("observation", "R"), ("gpt", "A")]
    sharegpt = {"conversations": [{"from": role, "value": text} for role, text in turns]}
    calls = [{"function": function | {"arguments": '{"room":"attic"}'}}]
    openai = {"messages": [user("Q"), reply(None, tool_calls=calls), result("R", None), reply("A")], "tools": TOOLS}

    rows = list(read(sharegpt | {"tools": json.dumps([TOOLS[0]["function"]])}))
    assert rows == list(read(openai))
    assert [(row.prompt, *split_calls(row.answer)) for row in rows] == [("Q", "", [function]), ("Q", "A", [])]


def test_results_that_came_in_another_order_stay_with_their_calls(read):
    calling = reply("", tool_calls=[call("a"), call("b")])
    table = read({"messages": [user("Q"), calling, result("B", "b"), result("A", "a"), reply("Done")]})

    assert structured_chat(table[1].messages)[0][1:] == [calling, result("A", "a"), result("B", "b")]


@pytest.mark.parametrize("form", ["jsonl", "parquet"])
def test_refined_and_exported_turns_are_read_back_once_each(read, tmp_path, form):
    table = read(tool_chat(), {"messages": FIRST + SECOND}, system="S")
    (tmp_path / "refined").mkdir()
    write_part(refined_table(list(map(unrefined, table))), table.slices(64)[0], "", tmp_path / "refined")
    export(tmp_path / "refined", form, tmp_path / f"out.{form}")

    for name in ("refined", f"out.{form}"):
        again = read_table(str(tmp_path / name), DataConfig(system="S"), split="train")
        assert texts(again) == texts(table)
        assert again.chat_starts(DataConfig()) == (0, 3)


@pytest.mark.parametrize("indent", [None, 2])
def test_nested_squad_gives_its_answerable_questions(tmp_path, indent):
    asked = [{"question": "Q", "answers": [{"text": "A"}, {"text": "B"}]}, {"question": "None?", "answers": []}]
    whole = {"version": "2", "data": [{"paragraphs": [{"context": "C", "qas": asked}]}]}
    (tmp_path / "squad.json").write_text(json.dumps(whole, indent=indent))
    table = read_table(str(tmp_path / "squad.json"), DataConfig(), split="train")

    assert (texts(table), table[0].answers, table.tally[Tally.unanswerable]) == (["Q\n\nC > A"], ["A", "B"], 1)


def test_neither_steps_nor_a_validation_split_separate_the_turns_of_a_chat(read):
    records = [chat_of(number, 1 + number % 5) for number in range(40)]
    table, config = read(*records), Config()
    assert [table[index] for index in range(len(table))] == list(table)
    assert all(row.messages == records[row.line - 1]["messages"][: len(row.messages)] for row in table)

    order = RowOrder(len(table), 4, 1, 0, chat_starts=table.chat_starts(config.data))
    steps = [[each.row for each in order.batch_of(step)] for step in range(order.steps)]
    assert sorted(row for step in steps for row in step) == list(range(len(table)))
    assert [len({table[row].line for row in step}) for step in steps] == [4] * 10
    assert max(map(len, steps)) <= order.rows_per_step

    config.eval.validation_rows, config.eval.validation_ifeval_rows = 20, 0
    train, held = validation_rows(config, table, lambda *_: (1, 1))
    assert 20 <= len(held) == len(table) - len(train) < 25
    assert {row.line for row in train}.isdisjoint(row.line for row in held)


IDS = st.lists(st.integers(0, 1), max_size=6)


@given(st.lists(st.tuples(IDS, IDS, IDS), max_size=8))
def test_encoded_rows_come_back_whatever_prefixes_they_share(parts):
    rows = [EncodedRow(index, *each) for index, each in enumerate(parts)]

    assert list(pickle.loads(pickle.dumps(EncodedRows(rows))).values()) == rows


def test_encoded_turns_take_memory_in_proportion_to_their_chat():
    def size(turns):
        prompts = [list(range(50 * turn)) for turn in range(1, turns + 1)]
        return len(pickle.dumps(EncodedRows(EncodedRow(at, ids, [1], [*ids, 2]) for at, ids in enumerate(prompts))))

    assert size(100) < 11 * size(10)
