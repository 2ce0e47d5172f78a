"""The context, the KV cache and the length of rewrites in the presets other than `auto`."""

import json
import shutil

import pytest

from actors.generation.engines import plan_pool
from raft_ray.auto import choose_settings
from raft_ray.config import settings
from raft_ray.config.choices import ROW_LIMITS
from raft_ray.planning.model_sizes import model_size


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


@pytest.mark.parametrize(("given", "context"), [("null", 10000), ("3000", 3000), ("65536", 65536)])
def test_a_fuser_with_a_long_context_gets_what_the_rows_need_and_a_cache_that_holds_it(keys, given, context):
    fuser = ["refine.fuser=big", "refine.models.big.path=./model", f"refine.models.big.context={given}"]
    config = settings.load("raft", [*keys, *fuser, "model.context=5000"])
    plan = plan_pool(config, "big")

    assert plan.model.context == context
    assert plan.resources.kv_cache_gib * 2**30 > model_size(config, plan.folder).cache_bytes(context)
