"""The method `replay` is InstructReplay, however it is asked for."""

import pytest

from raft_ray.compare.plan import plan
from raft_ray.config import Method, Response, Target, settings

BATCH = "learner.global_batch_size=6"
ADDITIONS = ["distill.rehearsal.rows=1", "distill.rehearsal.max_drift=0.1", "distill.damping.rank=8"]


@pytest.mark.parametrize(
    "make",
    [
        lambda: settings.load("replay", [BATCH]),
        lambda: settings.load("raft", ["distill.method=replay", BATCH]),
        lambda: settings.for_method(settings.load("auto", [BATCH, *ADDITIONS]), "replay"),
        lambda: settings.load(settings.load("replay", [BATCH])),
    ],
    ids=["preset", "key", "baseline", "stored"],
)
def test_each_row_has_one_stored_reply_whose_kl_weighs_a_quarter(make):
    config = make()
    table, replayed = config.plan.streams

    assert (table.rows, table.response, table.cross_entropy) == (6, Response.none, 1.0)
    assert (replayed.rows, replayed.every, replayed.response) == (6, 1, Response.stored)
    assert (replayed.cross_entropy, replayed.kl, replayed.front_load) == (0.0, 0.25, 0.0)
    assert (config.target, config.distill.temperature, config.distill.rehearsal.max_drift) == (Target.gold, 1.0, None)
    assert (config.plan.needs_rollouts, config.plan.trains_adapter) == (False, False)


def test_a_key_that_is_set_wins():
    baseline = settings.load("raft", ["run.overrides.replay.distill.rehearsal.weight=1"])

    assert settings.load("replay", ["distill.rehearsal.rows=2"]).distill.rehearsal.rows == 2
    assert settings.for_method(baseline, "replay").distill.rehearsal.weight == 1


def test_its_baselines_do_not_replay():
    raft = settings.for_method(settings.load("replay"), "raft")

    assert (raft.distill.rehearsal.rows, raft.distill.temperature) == (0, 1.5)


def test_a_stored_comparison_keeps_its_own_row_of_that_name(tmp_path):
    own = "compare.overrides.replay={distill: {method: sft, rehearsal: {rows: 4, kind: replay}}}"
    (training,) = plan(settings.load("smoke", ["compare.methods=[replay]", own]), tmp_path)

    assert (training.config.distill.method, training.config.uses_replay) == (Method.sft, True)
