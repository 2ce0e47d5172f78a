"""`doctor` and `show-config` plan for a machine that the user describes, and count a run's steps and texts."""

import json
import shutil
from pathlib import Path

import pytest
from typer.testing import CliRunner

from raft_ray.cli import app
from raft_ray.cli.described_machine import described_machine
from raft_ray.config import settings
from raft_ray.system.machine import GIB

KEYS = ("model.path=random:tiny", "data.train=rows.csv", "eval.enabled=false")


@pytest.fixture
def invoke(workspace, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    Path("rows.csv").write_text("question,answer\n" + "".join(f"Where is item {n}?,Room {n}\n" for n in range(40)))
    return lambda *words: CliRunner().invoke(app, list(words))


@pytest.mark.parametrize(
    ("gpus", "memory", "sizes", "main_memory", "has_bfloat16"),
    [
        ("8x80", None, [79.2] * 8, 1280, True),
        ("2 × 24 GB", 64, [23.6] * 2, 64, True),
        ("24", None, [23.6], 48, True),
        ("1xT4", 16, [14.6], 16, False),
        (None, 32, [], 32, True),
    ],
)
def test_a_description_gives_the_sizes_that_cuda_would_report(gpus, memory, sizes, main_memory, has_bfloat16):
    machine = described_machine(gpus, memory)

    assert [round(size / GIB, 1) for size in machine.gpus] == sizes
    assert (machine.memory, machine.has_bfloat16) == (main_memory * GIB, has_bfloat16)


def test_doctor_plans_every_gpu_of_a_described_machine(invoke):
    result = invoke("doctor", "raft", *KEYS, "--gpus", "8x80")

    assert result.exit_code == 0, result.output
    lines = result.output.splitlines()
    assert lines[0] == "The plan is for 8 GPUs of 79.2 GiB and 1280 GiB of main memory"
    assert sum(line.startswith("GPU ") and "of 79.2G" in line for line in lines) == 8
    assert "The run trains 40 rows in 8 steps" in lines
    assert "About 240 texts are written for the training: 40 rewrites, 80 fused answers, 120 rollouts" in lines


def test_a_training_that_ends_within_its_first_epoch_counts_the_rows_that_it_reaches(invoke):
    result = invoke("show-config", "sft", *KEYS, "learner.global_batch_size=4", "learner.max_steps=3")

    assert "The run trains 12 of 40 rows in 3 steps" in result.stderr


def test_show_config_prints_the_config_for_a_described_machine(invoke):
    result = invoke("show-config", "auto", *KEYS, "data.teaches=knowledge", "--gpus", "1xT4")
    Path("mine.yaml").write_text(result.stdout)
    shown = settings.load("mine.yaml")

    assert (shown.learner.num_gpus, shown.model.dtype, shown.run.auto) == (0.6, "float32", [])
    assert f"The run trains 40 rows in up to {5 * shown.learner.epochs} steps" in result.stderr
    assert f"40 rewrites, {40 * shown.distill.rewordings} messages" in result.stderr
    assert "rollouts" not in result.stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("words", "steps", "texts"),
    [
        (["sft"], "40 rows in 8 steps", "No text is written"),
        (["sdft"], "40 rows in 8 steps", "training: 40 rewrites\n"),
        (["replay", "distill.rehearsal.count=50"], "40 rows in 8 steps", "50 general prompts, 50 general answers\n"),
        (["opd", "learner.max_steps=2", "refine.enabled=false"], "40 rows in 2 steps", "training: 32 rollouts\n"),
        (["sft", "data.teaches=skill", "eval.table_rows=8"], "32 rows in 6 steps", "No text is written"),
    ],
)
def test_the_counts_follow_the_method_and_the_rows_that_are_trained(invoke, words, steps, texts):
    told = invoke("show-config", *words, *KEYS).stderr

    assert steps in told
    assert texts in told


@pytest.mark.parametrize("command", ["doctor", "show-config"])
def test_the_preset_cluster_says_how_many_gpus_it_needs(invoke, command):
    refused = invoke(command, "cluster", *KEYS, "--gpus", "8x80")

    assert refused.exit_code == 2
    assert "the run needs 14 GPUs, and the machine has 8" in refused.stderr
    assert "The run needs 14 GPUs" in invoke(command, "cluster", *KEYS, "rollout.max_new_tokens=64").output
    assert "It needs 14 GPUs" in (settings.configs_dir() / "cluster.yaml").read_text()


def test_doctor_plans_the_papers_table_for_one_gpu_of_80_gb(invoke, tiny_model):
    shutil.copytree(tiny_model, "3B")
    shape = {"architectures": ["SmolLM3ForCausalLM"], "model_type": "smollm3", "max_position_embeddings": 65536}
    Path("3B/config.json").write_text(json.dumps(shape))  # The class's defaults are the sizes of the 3B model.
    Path("test.csv").write_text("question,answer\nWhere is the lamp?,Room 50\n")

    result = invoke(
        "doctor", "paper_table", "model.path=./3B", "data.train=rows.csv", "data.test=test.csv", "--gpus", "1x80"
    )

    assert result.exit_code == 0, result.output
    assert sum(line.startswith("GPU ") and "of 79.2G" in line for line in result.output.splitlines()) == 1
    assert "3,075,098,624 trained" in result.output
