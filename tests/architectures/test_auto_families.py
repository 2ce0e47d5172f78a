"""The preset `auto` on a small model of each family in the manual's table, up to the learner's first step."""

import re
from pathlib import Path

import pytest
import torch

from actors.distill.student_engine import load_student
from raft_ray import models
from raft_ray.auto import choose_settings
from raft_ray.checks import check_values
from raft_ray.checks.preflight import preflight
from raft_ray.config import settings
from raft_ray.distill.rate import general_pairs, measure_rate
from raft_ray.models.damped_adapter import damped_inputs
from raft_ray.system.machine import GIB, Machine

from .models import write_model

FAMILIES = {
    "Llama 3": "llama32",
    "SmolLM3": "smollm3",
    "Qwen2.5": "qwen25",
    "Qwen3": "qwen3",
    "Qwen3.5": "qwen35",
    "Gemma 3": "gemma3",
    "Gemma 4": "gemma4",
    "Mistral": "mistral",
    "Phi-4-mini": "phi4mini",
    "OLMo 2": "olmo2",
    "Granite 4": "granitehybrid",
    "GLM-4.5": "glm4moe",
    "ERNIE 4.5 MoE": "ernie",
    "Qwen3-Next": "qwen3next",
    "Qwen3 MoE": "qwen3moe",
    "Mixtral": "mixtral",
}
MANUAL = (Path(__file__).parents[2] / "docs" / "install.md").read_text().partition("## Models")[2]
KEYS = ("data.train=rows.csv", "model.dtype=float32", "refine.entailment_model=null", "eval.entailment_model=null")


def listed_families():
    """Returns, for each family in the manual's table, whether its updates are said to be damped."""
    rows = re.findall(r"(?m)^\| (.+?) \| (yes|no)\b", MANUAL)
    return {family: damped == "yes" for families, damped in rows for family in families.split(", ")}


def test_the_manual_lists_the_families_that_are_tested():
    assert listed_families().keys() == FAMILIES.keys()


@pytest.mark.parametrize("family", FAMILIES)
def test_auto_plans_a_run_whose_student_takes_a_step(family, workspace):
    folder = str(write_model(FAMILIES[family], workspace / "model"))
    # The fixture's rotary lengths are too short for a general prompt.
    shape = Path(folder, "config.json")
    shape.write_text(shape.read_text().replace('position_embeddings": 64', 'position_embeddings": 500'))
    Path("rows.csv").write_text("question,answer\nWhere is the lamp?,Room 4\nWho has the key?,Ada\n")
    config = settings.load("auto", [f"model.path={folder}", *KEYS])
    choose_settings(config, machine=Machine(64 * GIB))
    check_values(config)
    preflight(config)

    model = load_student(config, folder).eval()
    for damped in damped_inputs(model).values():
        damped.basis.normal_(generator=torch.Generator().manual_seed(0))
    pairs = general_pairs(models.load_chat(folder, config.model))

    assert bool(damped_inputs(model)) == listed_families()[family]
    assert model.config.model_type == models.load_config(folder, config.model).model_type
    assert measure_rate(model, [pairs[:1]], pairs[1:2], guess=config.learner.lr, effect=1e-6) < 1e-3
