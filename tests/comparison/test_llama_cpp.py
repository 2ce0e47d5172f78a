"""llama.cpp reads the chat templates that a run exports."""

import shutil
import subprocess
import sys

import pytest
from architectures.tokenizers import TOKENIZERS
from chat_fixture import TEMPLATES

from raft_ray.models.template_defaults import with_date, with_thinking

QWEN3 = (TEMPLATES / "qwen3.jinja").read_text()


def is_read(template, folder):
    """The program renders sample chats with the template. Only its exit code counts, since it may drop its output."""
    program = shutil.which("llama-debug-template-parser") or f"{sys.prefix}/llama/bin/llama-debug-template-parser"
    file = folder / "chat_template.jinja"
    file.write_text(template)
    return subprocess.run([program, file, "--output=analysis"], capture_output=True, check=False).returncode == 0


@pytest.mark.parametrize("template", [QWEN3, TOKENIZERS["smollm3"]().chat_template], ids=["qwen3", "smollm3"])
def test_llama_cpp_reads_an_exported_template(template, tmp_path):
    assert is_read(with_date(with_thinking(template, False), "2026-03-02"), tmp_path)
    assert not is_read("{% if %}" + template, tmp_path)
