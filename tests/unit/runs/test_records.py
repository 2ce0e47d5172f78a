"""The records of a run that goes on from an earlier step."""

from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from raft_ray.config import settings
from raft_ray.distill.order import RowOrder
from raft_ray.runs.records import RunRecords
from raft_ray.runs.spans import Span
from raft_ray.runs.trackers import Trackers
from raft_ray.storage import json_files
from raft_ray.storage.json_files import parse_object, read_lines


def test_a_restart_reads_the_last_steps_of_a_run_however_long_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pipeline actor answers nobody meanwhile, and is killed where that takes a minute."""
    read: Counter[int] = Counter()
    config = settings.load("smoke", ["data.train=train.jsonl", "run.trackers=[]"])
    for steps in (10, 100):
        folder = tmp_path / str(steps)
        records = RunRecords(folder, RowOrder(4 * steps, 4, 1, 0), Trackers(config, folder))
        for step in range(steps):
            # An actor's start is for the version that was the newest then; rollouts run ahead of the learners.
            spans = [Span("rollout-1", "start", step // 2, step, step + 0.1)]
            spans += [
                Span("rollout-0", "generate", step + 1, step, step + 0.2),
                Span("learner", "sync", step, step, step + 1),
            ]
            for span in spans:
                records.span(span)
            records.add(step, [], {"seconds": {}})
            records.add_evaluation({"step": step + 1})
        whole = {path: [line for _, line in read_lines(path)] for path in folder.glob("*.jsonl")}

        def counted(line: bytes, steps: int = steps) -> Any:
            read[steps] += 1
            return parse_object(line)

        with monkeypatch.context() as patched:
            patched.setattr(json_files, "parse_object", counted)
            RunRecords(folder, RowOrder(4 * steps, 4, 1, 0), Trackers(config, folder)).rewind(steps - 2)
        for path, lines in whole.items():
            end = steps - 2 + (path.name == "evaluations.jsonl")
            assert [line for _, line in read_lines(path)] == [line for line in lines if line["step"] < end]
    assert read[10] == read[100]
