"""The command that serves a model has the flags that its training calls for."""

import shlex
import shutil

import pytest
from chat_fixture import TEMPLATES, TOOLS, user

from raft_ray.config import settings
from raft_ray.data.chats.tools import read_tools
from raft_ray.data.taught_rows import Taught, TaughtRow
from raft_ray.report.next_commands import TOOL_PARSERS, next_commands


def last_lines(run_dir, template, messages):
    (run_dir / "model").mkdir()
    shutil.copy(TEMPLATES / f"{template}.jinja", run_dir / "model" / "chat_template.jinja")
    Taught([TaughtRow(messages, ["Yes."])]).write(run_dir)
    return next_commands(settings.load("smoke"), run_dir)[1:]


@pytest.mark.parametrize(
    ("template", "parser"),
    [
        ("qwen3", "hermes"),
        ("qwen3_6", "qwen3_xml"),
        ("glm4moe", "glm45"),
        ("llama3_1", "llama3_json"),
        ("lfm2", "PARSER"),
    ],
)
def test_a_model_that_was_trained_on_tools_is_served_with_them(tmp_path, template, parser):
    command, *advice = last_lines(tmp_path, template, [read_tools(TOOLS), user("Warm it.")])

    assert shlex.split(command)[-3:] == ["--enable-auto-tool-choice", "--tool-call-parser", parser]
    assert len(advice) == (parser == "PARSER")


def test_another_model_is_not(tmp_path):
    (command,) = last_lines(tmp_path, "qwen3", [user("Warm it.")])

    assert "--tool-call-parser" not in command


def test_vllm_has_every_parser():
    from vllm.tool_parsers import ToolParserManager

    assert set(TOOL_PARSERS.values()) <= set(ToolParserManager.list_registered())
