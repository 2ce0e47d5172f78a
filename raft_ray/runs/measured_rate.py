"""Stores the learning rate that was measured for a training (`learner.measure_lr`) in its folder."""

import json
import math
from pathlib import Path

from raft_ray.errors import RaftError
from raft_ray.runs.records import has_begun
from raft_ray.storage.files import write_whole, writing
from raft_ray.storage.json_files import read_json

FILE = "rate.json"
_FIX = "put it back as it was, or start anew with --run-dir"


def discard_measured_rate(folder: Path, *, is_measured: bool) -> None:
    """Deletes the stored rate, so that the learners measure it anew, unless a training has begun with it.

    Raises:
        RaftError: if such a training's rate is missing or damaged.
    """
    if not (is_measured and has_begun(folder)):
        with writing(folder):
            (folder / FILE).unlink(missing_ok=True)
    elif read_rate(folder) is None:
        raise RaftError(f"{folder / FILE}: is missing; put it back, or set learner.lr and run.allow_changes=true")


def write_rate(folder: Path, rate: float) -> None:
    """Stores the measured rate of the training in `folder`."""
    write_whole(folder / FILE, json.dumps({"lr": rate}) + "\n")


def read_rate(folder: Path) -> float | None:
    """Returns the measured rate of the training in `folder`, or None if it has none. Raises `RaftError`."""
    if not (folder / FILE).exists():
        return None
    rate = read_json(folder / FILE, _FIX).get("lr")
    if not (isinstance(rate, float) and 0 < rate < math.inf):
        raise RaftError(f"{folder / FILE}: has no learning rate; {_FIX}")
    return rate
