"""IFEval's and MMLU's numbers are those of lm-eval's own run of the same model on the same questions, item by item."""

import json
import os
import random
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest
import torch

from raft_ray import models
from raft_ray.config import DEFAULT_MODEL, Dtype, ModelConfig
from raft_ray.evaluate.choice_questions import encode_mmlu
from raft_ray.evaluate.ifeval import IfevalPrompt, accuracies, load_prompts
from raft_ray.evaluate.mmlu import load_mmlu, scores
from raft_ray.models.likelihood import choose
from raft_ray.models.prompts import PromptEncoder

REFERENCE = Path(__file__).parents[1] / "support" / "lm_eval_reference.py"
SUBJECT = "elementary_mathematics"
ITEMS = 8


def _write_questions(folder: Path) -> None:
    draw = random.Random(0)
    for name, count in (("dev", 5), ("test", ITEMS)):
        rows = []
        for number in range(count):
            first, second = draw.randrange(2, 90), draw.randrange(2, 90)
            choices = draw.sample(range(first + second - 9, first + second + 10), 4)
            right = draw.randrange(4)
            choices[right] = first + second
            # lm-eval strips the question and leaves the choices.
            question = (
                f" What is {first} plus {second}?\n" if number % 3 else f"Ann has {first} pens, Bo {second}. Both?"
            )
            rows.append(
                {
                    "question": question,
                    "choices": [f"{choice} " if number % 5 == 0 else str(choice) for choice in choices],
                    "answer": right,
                    "subject": SUBJECT,
                }
            )
        (folder / f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> tuple[list[IfevalPrompt], Path, dict[str, Any]]:
    """IFEval's prompts, the folder of MMLU's questions, and lm-eval's results, of both in one process."""
    folder = tmp_path_factory.mktemp("lm_eval")
    # Two prompts have a letter drawn by chance, which lm-eval does not seed.
    prompts = [prompt for prompt in load_prompts(None, seed=0) if prompt.key not in (1129, 1122)][::24]
    (folder / "prompts.jsonl").write_text("".join(json.dumps(asdict(prompt)) + "\n" for prompt in prompts))
    _write_questions(folder)
    asked, test, dev = (str(folder / f"{name}.jsonl") for name in ("prompts", "test", "dev"))
    arguments = [models.weights_folder(DEFAULT_MODEL, ModelConfig()), asked, "12", test, dev, SUBJECT, "0", "5"]
    done = subprocess.run(
        [sys.executable, str(REFERENCE), *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=500,
        env={**os.environ, "HF_DATASETS_CACHE": str(folder / "cache")},
    )
    assert done.returncode == 0, done.stderr
    return prompts, folder, json.loads(done.stdout.splitlines()[-1])


def test_ifeval_is_asked_and_scored_as_by_lm_eval(reference: tuple[list[IfevalPrompt], Path, dict[str, Any]]) -> None:
    prompts, _, results = reference
    theirs, folder = results["ifeval"], models.weights_folder(DEFAULT_MODEL, ModelConfig())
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


@pytest.mark.parametrize("shots", [0, 5])
def test_every_item_is_scored_as_by_lm_eval(
    reference: tuple[list[IfevalPrompt], Path, dict[str, Any]], shots: int
) -> None:
    _, questions_folder, results = reference
    theirs = results[str(shots)]
    folder = models.weights_folder(DEFAULT_MODEL, ModelConfig())
    config = ModelConfig(dtype=Dtype.float32)
    model, tokenizer = models.load_model(folder, config, torch.float32).eval(), models.load_tokenizer(folder, config)
    mmlu = load_mmlu(str(questions_folder), None, 0, [shots])
    assert [mmlu.prompt(question, shots) for question in mmlu.test] == theirs["contexts"]
    chosen = choose(model, encode_mmlu(mmlu, tokenizer, shots), limit=models.model_context(folder, config))
    for ours, expected in zip(chosen, theirs["logprobs"], strict=True):
        assert ours.logprobs == pytest.approx(expected, abs=2e-3)
    result = scores(mmlu.test, [one.by_sum for one in chosen])
    assert result["correct"] == theirs["correct"]
    assert result["accuracy"] == theirs["accuracy"]
    assert len(theirs["correct"]) == ITEMS
