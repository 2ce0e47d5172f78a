"""IFEval's numbers are those of lm-eval's own run of the same model on the same questions, item by item."""

import json
import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from raft_ray import models
from raft_ray.config import DEFAULT_MODEL, ModelConfig
from raft_ray.evaluate.ifeval import IfevalPrompt, accuracies, load_prompts
from raft_ray.models.prompts import PromptEncoder

REFERENCE = Path(__file__).parents[1] / "support" / "lm_eval_reference.py"


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> tuple[list[IfevalPrompt], dict[str, Any]]:
    """IFEval's prompts, and lm-eval's results."""
    folder = tmp_path_factory.mktemp("lm_eval")
    # Two prompts have a letter drawn by chance, which lm-eval does not seed.
    prompts = [prompt for prompt in load_prompts(None, seed=0) if prompt.key not in (1129, 1122)][::24]
    (folder / "prompts.jsonl").write_text("".join(json.dumps(asdict(prompt)) + "\n" for prompt in prompts))
    arguments = [models.weights_folder(DEFAULT_MODEL, ModelConfig()), str(folder / "prompts.jsonl"), "12"]
    done = subprocess.run(
        [sys.executable, str(REFERENCE), *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=500,
        env={**os.environ, "HF_DATASETS_CACHE": str(folder / "cache")},
    )
    assert done.returncode == 0, done.stderr
    return prompts, json.loads(done.stdout.splitlines()[-1])


def test_ifeval_is_asked_and_scored_as_by_lm_eval(reference: tuple[list[IfevalPrompt], dict[str, Any]]) -> None:
    prompts, theirs = reference
    folder = models.weights_folder(DEFAULT_MODEL, ModelConfig())
    config = ModelConfig()
    chat = models.load_chat(folder, config)
    encoder = PromptEncoder(chat, models.model_context(folder, config))
    for prompt, context in zip(prompts, theirs["contexts"], strict=True):
        asked = encoder.chat.prompt([{"role": "user", "content": prompt.prompt}])
        assert asked == chat.tokenizer(context, add_special_tokens=False)["input_ids"]
    ours = accuracies(prompts, theirs["responses"])
    assert ours["correct"] == theirs["correct"]
    for kind in ("strict", "loose"):
        assert ours[f"prompt_{kind}"] == theirs[f"prompt_level_{kind}_acc"]
        assert ours[f"instruction_{kind}"] == theirs[f"inst_level_{kind}_acc"]
    assert 0 < ours["prompt_strict"] <= ours["prompt_loose"] < ours["instruction_loose"] < 1
