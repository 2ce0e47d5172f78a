"""llama.cpp reads the chat templates that a run exports."""

import shutil
import subprocess
import sys

import pytest
from architectures.tokenizers import TOKENIZERS
from chat_fixture import TEMPLATES

from raft_ray.models.template_defaults import with_date, with_thinking

QWEN3 = (TEMPLATES / "qwen3.jinja").read_text()


@pytest.mark.parametrize(
    ("template", "expected"),
    [(QWEN3, "<|im_start|>assistant"), (TOKENIZERS["smollm3"]().chat_template, "Today Date: 02 March 2026")],
    ids=["qwen3", "smollm3"],
)
def test_llama_cpp_renders_an_exported_template(template, expected, tmp_path):
    program = shutil.which("llama-debug-template-parser") or f"{sys.prefix}/llama/bin/llama-debug-template-parser"
    file = tmp_path / "chat_template.jinja"
    file.write_text(with_date(with_thinking(template, False), "2026-03-02"))

    # The program fails in a later step for every template, so only what it has rendered counts.
    result = subprocess.run(
        [program, file, "--output=template", "--input-message=content_only"],
        capture_output=True,
        text=True,
        check=False,
    )

    assert expected in (result.stdout + result.stderr).partition("Rendered Output")[2]
