"""Rehearsal for real: the tiny model answers general prompts, and is held to how it answered at first.

Runs that must equal another have other values of all keys which their method has no use for.
"""

from collections.abc import Callable
from pathlib import Path

import pytest
from own_config import with_unused_changed
from rehearsal_fixture import OWN, given, watching
from run_files import lines, run

from raft_ray.config import Config

pytestmark = pytest.mark.usefixtures("ray_cluster")
MakeConfig = Callable[..., Config]


def test_plain_fine_tuning_rehearses_now_and_then_and_two_sharded_ranks_do_and_measure_what_one_does(
    tmp_path: Path, make_config: MakeConfig
) -> None:
    keys = [*OWN, "distill.method=sft", "learner.max_steps=3", given(tmp_path)]
    keys += ["distill.rehearsal.every=2", *watching(tmp_path)]
    one = run(make_config(tmp_path / "one", *keys, "learner.max_tokens_per_microbatch=80"))
    sharded = make_config(tmp_path / "two", *keys, "learner.num_workers=2", "learner.zero_stage=3")
    two = run(with_unused_changed(sharded))
    for a, b in zip(lines(one / "metrics.jsonl"), lines(two / "metrics.jsonl"), strict=True):
        assert a["kl_loss"] is a["lambda"] is a["response_length"] is None
        # The first of two steps rehearses for both.
        assert (a["rehearsal_rows"], a["rehearsal_kl"] is None) == ((0, True) if a["step"] % 2 else (2, False))
        assert a["loss"] == pytest.approx(a["sft_loss"] + 2 * 2.0 * (a["rehearsal_kl"] or 0), rel=1e-9)
        for key in ("sft_loss", "rehearsal_kl", "loss", "grad_norm"):
            assert (a[key] or 0) == pytest.approx(b[key] or 0, rel=1e-3, abs=1e-6)
        assert a["rehearsal_length"] == b["rehearsal_length"]
    drifts = [[line["drift"] for line in lines(each / "evaluations.jsonl")] for each in (one, two)]
    assert drifts[0] == pytest.approx(drifts[1], rel=1e-3, abs=1e-9)
    assert drifts[1][-1] > 0
    sampled = [line["row"] for line in lines(one / "trace.jsonl") if line["version"] is not None]
    assert len(sampled) == 4
    assert set(sampled) <= set(range(10, 15))
    assert [line["staleness"] for line in lines(one / "metrics.jsonl")] == [0, None, 0]
