"""The context, the KV cache and the length of rewrites in the presets other than `auto`."""

import json
import shutil

import pytest

from raft_ray.auto import ROW_LIMITS, choose_settings
from raft_ray.config import settings


@pytest.fixture
def keys(tiny_model, workspace):
    """A model with a long context and many layers, and rows with long answers."""
    shutil.copytree(tiny_model, "model")
    file = workspace / "model" / "config.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"max_position_embeddings": 65536, "head_dim": 16384}))
    rows = [{"question": f"What is {n}?", "answer": "It is a number. " * 30} for n in range(4)]
    (workspace / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return ["model.path=./model", "model.dtype=float32", "data.train=rows.jsonl"]


@pytest.mark.parametrize("preset", ["raft", "paper", "sdft"])
def test_the_limits_follow_from_the_rows_and_nothing_else_changes(preset, keys):
    config = settings.load(preset, keys)
    before = settings.flatten(config)
    lines = choose_settings(config)

    assert {key for key, value in settings.flatten(config).items() if value != before[key]} == {*ROW_LIMITS, "run.auto"}
    assert 4096 <= config.model.context < 8192
    assert config.refine.max_new_tokens > 300
    assert len(lines) == 3


def test_limits_of_the_command_line_and_of_a_program_stay(keys):
    config = settings.load("raft", [*keys, "refine.max_new_tokens=128"])
    config.model.context = 9000
    choose_settings(config)

    assert (config.refine.max_new_tokens, config.model.context) == (128, 9000)


def test_a_value_that_a_program_gives_a_loaded_auto_stays(keys):
    config = settings.load("auto", keys)
    config.learner.epochs, config.learner.timeout = 7, 99.0
    choose_settings(config)

    assert (config.learner.epochs, config.learner.timeout) == (7, 99.0)


def test_a_resumed_run_keeps_the_limits_that_it_began_with(keys, workspace):
    stored = settings.load("raft", [*keys, "run.dir=run", "run.auto=[]"])
    (workspace / "run").mkdir()
    settings.save(stored, "run/config.yaml")
    config = settings.load("raft", [*keys, "run.dir=run", "run.resume=true"])

    assert choose_settings(config) == []
    assert (config.refine.max_new_tokens, config.model.context) == (128, None)


@pytest.mark.parametrize("preset", settings.presets())
def test_every_preset_sets_the_limits_or_leaves_them_to_the_rows(preset):
    config = settings.load(preset)
    assert config.model.context or ROW_LIMITS.issubset(config.run.auto)
