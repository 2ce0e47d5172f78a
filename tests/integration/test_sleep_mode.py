"""Engines and learners that take turns (`rollout.sleep_mode`), for real: the run without turns bit for bit. Turns with
evaluations and deaths are in `tests/faults/test_validation.py`."""

from collections.abc import Callable
from pathlib import Path

import pytest
from run_files import outcome, run

from raft_ray.config import Config

pytestmark = [pytest.mark.usefixtures("ray_cluster"), pytest.mark.timeout(1200)]
MakeConfig = Callable[..., Config]
TURNS = "rollout.sleep_mode=true"


def test_two_ranks_whose_engines_swap_adapters_take_turns(make_config: MakeConfig, tmp_path: Path) -> None:
    keys = ("learner.lora.rank=4", "learner.lr=0.01", "teacher.place=learner", "sync.adapter=hot")
    keys = (*keys, "learner.num_workers=2", "learner.zero_stage=3", "learner.max_steps=2", "rollout.batch_rows=2")
    plain, turns = (
        run(make_config(tmp_path / name, *keys, *more)) for name, more in (("plain", ()), ("turns", (TURNS,)))
    )
    assert outcome(turns) == outcome(plain)
