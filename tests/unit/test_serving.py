"""`raft-ray serve` gives vLLM the settings that a run's training calls for."""

import json
import os
import shutil
import socket
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

import pytest
from chat_fixture import TEMPLATES, TOOLS, user
from http_status import free_port
from transformers import AutoTokenizer
from typer.testing import CliRunner

from benchmarks.layouts import write_shapes
from raft_ray.cli import app
from raft_ray.config import settings
from raft_ray.data.chats.tools import read_tools
from raft_ray.data.taught_rows import Taught, TaughtRow
from raft_ray.serving.vllm_server import (
    REASONING_PARSERS,
    TOOL_PARSERS,
    server_command,
    tool_flags,
)
from raft_ray.system.machine import GIB, Machine

AWKWARD = "Say \"hi\" 'so' {{ 7 * 7 }} %} \\n\nGrüße 🙂"


@pytest.fixture
def run(tiny_model, tmp_path):
    shutil.copytree(tiny_model, tmp_path / "mine" / "model")
    settings.save(settings.load("smoke", ["model.dtype=float32"]), tmp_path / "mine" / "config.yaml")
    Taught([TaughtRow([user("Warm it.")], ["Yes."])]).write(tmp_path / "mine")
    return tmp_path / "mine"


@pytest.fixture
def serve(run, monkeypatch):
    def started(*words):
        seen = SimpleNamespace(command=None)
        monkeypatch.setattr(os, "execve", lambda _, command, env: vars(seen).update(command=command, env=env))
        seen.result = CliRunner().invoke(app, ["serve", str(run), "--port", str(free_port()), *words])
        seen.value = lambda flag: seen.command[seen.command.index(flag) + 1]
        return seen

    return started


def test_the_server_is_private_and_has_the_runs_precision(serve):
    server = serve()

    assert (server.value("--host"), server.value("--dtype")) == ("127.0.0.1", "float32")
    assert server.env["VLLM_NO_USAGE_STATS"] == "1"
    assert not {"--tool-call-parser", "--reasoning-parser", "--chat-template", "--trust-remote-code"} & set(
        server.command
    )


def test_the_server_compiles_no_sampler_unless_the_user_asks_for_it(serve, monkeypatch):
    monkeypatch.delenv("VLLM_USE_FLASHINFER_SAMPLER", raising=False)
    assert serve().env["VLLM_USE_FLASHINFER_SAMPLER"] == "0"

    monkeypatch.setenv("VLLM_USE_FLASHINFER_SAMPLER", "1")
    assert serve().env["VLLM_USE_FLASHINFER_SAMPLER"] == "1"


def test_the_servers_module_is_not_deprecated(serve):
    source = Path(find_spec(serve().value("-m")).origin).read_text()

    assert '__name__ == "__main__"' in source
    assert "DeprecationWarning" not in source


@pytest.mark.parametrize(
    ("size", "gpu", "held", "share"), [("0.6B", 80, 0, 0.15), ("8B", 24, 0, 0.92), ("4B", 24, 8, 0.62)]
)
def test_the_server_takes_the_gpu_memory_that_it_can_use_and_that_is_free(
    tmp_path, monkeypatch, size, gpu, held, share
):
    machine = Machine(64 * GIB, [gpu * GIB, 8 * GIB], held=[held * GIB, 0])
    monkeypatch.setattr("raft_ray.serving.vllm_server.has_cpu_vllm", lambda: False)
    monkeypatch.setattr("raft_ray.serving.vllm_server.usable_machine", lambda: machine)
    config = settings.load("raft", ["model.context=768", "model.dtype=bfloat16"])
    command = server_command(config, Path(write_shapes(tmp_path)[size]))

    assert float(command[command.index("--gpu-memory-utilization") + 1]) == share


def test_keys_change_the_run_and_flags_go_to_vllm(serve):
    server = serve("model.context=300", "--", "--max-num-seqs", "8")

    assert server.value("--max-model-len") == "300"
    assert server.command[-2:] == ["--max-num-seqs", "8"]


def test_the_runs_system_prompt_is_the_default_and_stays_text(run, serve):
    (run / "system.txt").write_text(AWKWARD)
    template = Path(serve().value("--chat-template")).read_text()
    render = AutoTokenizer.from_pretrained(run / "model").apply_chat_template

    for given, meant in ([], AWKWARD), ([{"role": "system", "content": "Mine."}], "Mine."):
        expected = render([{"role": "system", "content": meant}, user("Hi")], tokenize=False)
        assert render([*given, user("Hi")], chat_template=template, tokenize=False) == expected


def test_a_taken_port_is_refused_in_one_line(serve):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        server = serve("--port", str(taken.getsockname()[1]))

    assert (server.command, server.result.exit_code) == (None, 2)
    assert server.result.stderr.endswith("Address already in use; name another port\n")


def test_a_model_that_was_trained_on_tools_is_served_with_them(run, serve):
    shutil.copy(TEMPLATES / "qwen3.jinja", run / "model" / "chat_template.jinja")
    Taught([TaughtRow([read_tools(TOOLS), user("Warm it.")], ["Yes."])]).write(run)

    assert serve().command[-3:] == ["--enable-auto-tool-choice", "--tool-call-parser", "hermes"]


@pytest.mark.parametrize(
    ("template", "parser"), [("qwen3_6", "qwen3_xml"), ("glm4moe", "glm45"), ("llama3_1", "llama3_json")]
)
def test_the_parser_follows_from_the_template(template, parser):
    assert tool_flags((TEMPLATES / f"{template}.jinja").read_text())[-1] == parser


def test_an_unknown_notation_of_tool_calls_is_told(capsys):
    assert tool_flags((TEMPLATES / "lfm2.jinja").read_text()) == []
    assert "--tool-call-parser NAME" in capsys.readouterr().err


def test_vllm_has_every_parser():
    from vllm.tool_parsers import ToolParserManager

    assert set(TOOL_PARSERS.values()) <= set(ToolParserManager.list_registered())


@pytest.mark.parametrize(("limit", "served"), [(32768, 4096), (2048, 2048)])
def test_the_server_has_room_for_a_conversation(run, serve, limit, served):
    settings.save(settings.load("smoke", ["model.context=256", "rollout.kv_cache_gib=0.0001"]), run / "config.yaml")
    file = run / "model" / "config.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"max_position_embeddings": limit}))
    server = serve()

    assert int(server.value("--max-model-len")) == served
    assert int(server.value("--kv-cache-memory-bytes")) > 0.0001 * GIB


@pytest.mark.parametrize("tokens", [["<think>", "</think>"], ["Ġ</", "</", "think"]])
def test_the_content_of_a_model_that_thinks_is_its_answer(run, serve, tokens):
    from vllm.entrypoints.openai.chat_completion.protocol import ChatCompletionRequest
    from vllm.reasoning import ReasoningParserManager

    tokenizer = AutoTokenizer.from_pretrained(run / "model")
    tokenizer.add_tokens(tokens)
    tokenizer.save_pretrained(run / "model")
    parser = ReasoningParserManager.get_reasoning_parser(serve("model.thinking=true").value("--reasoning-parser"))
    request = ChatCompletionRequest(messages=[user("When?")])

    reasoning, content = parser(tokenizer).extract_reasoning("<think>\nLook it up.\n</think>\nAt nine.", request)
    assert (reasoning.strip(), content.strip()) == ("Look it up.", "At nine.")
    assert set(REASONING_PARSERS) <= set(ReasoningParserManager.list_registered())
