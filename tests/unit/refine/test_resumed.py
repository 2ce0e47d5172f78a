"""Stage 1 without Ray: what a finished one does when it is resumed."""

import json
from pathlib import Path

import pytest

from actors.refine import stage1
from raft_ray.config import settings
from raft_ray.data import read_table
from raft_ray.refine.gap import GAP, VALUES
from raft_ray.refine.refiner import unrefined
from raft_ray.refine.schema import SUMMARY, refined_table, write_part, write_summary
from raft_ray.runs.stage_inputs import refine_inputs
from raft_ray.storage.hashing import joint_hash


def test_a_finished_stage_1_keeps_its_records_until_its_rows_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "train.jsonl").write_text('{"prompt": "q", "answer": "a"}\n')
    config = settings.load("smoke", [f"data.train={tmp_path}/train.jsonl", "refine.enabled=false", "run.resume=true"])
    rows, out = read_table(config.data.train, config.data, split="train"), tmp_path / "refined"
    out.mkdir()
    (part,) = rows.slices(config.refine.batch)
    write_part(refined_table([unrefined(row) for row in rows]), part, joint_hash(refine_inputs(config)), out)
    write_summary(out, {"seconds": 3600.0})
    seen: list[tuple[int, int]] = []
    assert stage1.refine_rows(rows, config, out, lambda *done: seen.append(done)) == out
    assert seen == [(0, 1), (1, 1)]
    assert json.loads((out / SUMMARY).read_text()) == {"seconds": 3600.0}

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    for name in (GAP, VALUES):
        (out / name).touch()
    config.refine.tau = 0.5
    monkeypatch.setattr(stage1, "cache_actor", interrupted)
    with pytest.raises(KeyboardInterrupt):
        stage1.refine_rows(rows, config, out)
    assert not list(out.iterdir())


def test_refined_rows_count_as_used_once_a_method_that_reads_them_has_taken_a_step(tmp_path: Path) -> None:
    for method, used in (("sft", False), ("raft", True)):
        folder = tmp_path / "methods" / method
        folder.mkdir(parents=True)
        settings.save(settings.for_method(settings.load("smoke", []), method), folder / "config.yaml")
        assert not stage1._trained_on(tmp_path / "refined")
        (folder / "metrics.jsonl").write_text('{"step": 0}\n')
        assert stage1._trained_on(tmp_path / "refined") is used
    assert not stage1._trained_on(tmp_path / "refined-other")
