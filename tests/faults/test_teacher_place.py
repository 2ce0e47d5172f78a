"""Learners that are their own teacher have the run of teacher actors bit for bit, whoever dies."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from listener import Listener, first_of, once
from rehearsal_fixture import OWN, given
from run_files import lines, outcome, run

from raft_ray.config import Config

pytestmark = [pytest.mark.usefixtures("ray_cluster"), pytest.mark.timeout(1200)]
MakeConfig = Callable[..., Config]
LORA = ("learner.lora.rank=4", "learner.lora.dropout=0.2", "learner.lr=0.01", "learner.checkpoint_minutes=1e-9")


def of_any_place(folder: Path) -> dict[str, Any]:
    """What a run comes to, but for what its targets take in the object store, where learners put none."""
    found = outcome(folder)
    found["metrics"] = [{k: v for k, v in line.items() if k != "object_store_peak"} for line in found["metrics"]]
    return found | {"adapter": (folder / "adapter" / "adapter_model.safetensors").read_bytes()}


def test_learners_that_score_end_as_teacher_actors_would_have_them_also_killed_and_resumed(
    make_config: MakeConfig, tmp_path: Path, socket_path: Path
) -> None:
    # Two rollout batches per step, of rows with and without an answer, that a forward pass does not hold together.
    keys = (*LORA, *OWN, given(tmp_path), "rollout.batch_rows=3", "teacher.tokens=256")
    keys += ("teacher.reference_dropout=0.5", "distill.rehearsal.every=2")
    own = run(make_config(tmp_path / "own", *keys, "learner.max_steps=3"))
    placed = (*keys, "teacher.place=learner")
    with Listener(socket_path, first_of([once("learner-0", "scoring", 1)])) as listener:
        folder = run(make_config(tmp_path / "learner", *placed, "learner.max_steps=2"))
    assert len(listener.killed) == 1
    assert any(event["text"].endswith("from the checkpoint of step 1") for event in lines(folder / "events.jsonl"))
    run(make_config(folder, *placed, "learner.max_steps=3", "run.resume=true"))

    assert of_any_place(folder) == of_any_place(own)
    # A teacher actor opens a log before it loads a model.
    assert [path.name for path in (own / "logs").glob("teacher-*")] == ["teacher-0.log"]
    assert not list((folder / "logs").glob("teacher-*"))
    spans = lines(folder / "spans.jsonl")
    assert {span["who"] for span in spans} == {"rollout-0", "learner"}
    assert {span["step"] for span in spans if span["what"] == "score"} == {0, 1, 2}
    for line in lines(folder / "metrics.jsonl"):
        seconds = line["seconds"]
        assert 0 < seconds["teacher"] < seconds["total"]
        assert line["teacher_mass"] > 0
