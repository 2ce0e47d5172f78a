"""Learners that are their own teacher, for real, under ZeRO-3."""

from collections.abc import Callable
from pathlib import Path

import pytest
from rehearsal_fixture import OWN, given, watching
from run_files import lines, run

from raft_ray.config import Config

pytestmark = [pytest.mark.usefixtures("ray_cluster"), pytest.mark.timeout(1200)]
MakeConfig = Callable[..., Config]
LORA = ("learner.lora.rank=4", "learner.lr=0.01", "learner.checkpoint_minutes=1e-9")


def test_ranks_of_zero_3_score_uneven_shares_while_evaluations_and_rehearsal_go_on(
    make_config: MakeConfig, tmp_path: Path
) -> None:
    # Five rows of a pass each, three of them one rank's.
    keys = ("distill.rehearsal.rows=1", "teacher.tokens=8", "learner.max_steps=2", "rollout.temperature=0")
    keys = (*LORA, *OWN, *keys, given(tmp_path), "distill.balance=fixed", "teacher.place=learner")
    one = run(make_config(tmp_path / "one", *keys))
    more = ("learner.num_workers=2", "learner.zero_stage=3", "sync.max_staleness=1")
    two = run(make_config(tmp_path / "two", *keys, *more, *watching(tmp_path)))
    for first, second in zip(lines(one / "metrics.jsonl"), lines(two / "metrics.jsonl"), strict=True):
        if first["step"] == 0:
            for key in ("sft_loss", "kl_loss", "teacher_mass", "grad_norm", "rows", "rehearsal_rows"):
                assert second[key] == pytest.approx(first[key], rel=1e-4), key
        assert second["drift"] >= 0
        assert second["target_bytes_per_token"] == first["target_bytes_per_token"]
    # Ranks agree on a checkpoint by the clock.
    assert len(list((two / "checkpoints").glob("checkpoint_0*"))) == 2
    evaluated = lines(two / "evaluations.jsonl")
    assert [line["step"] for line in evaluated] == [0, 1, 2]
    assert evaluated[-1]["drift"] > evaluated[0]["drift"]
