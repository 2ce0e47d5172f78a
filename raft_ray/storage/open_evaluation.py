"""Records which models an evaluation was begun for, until it writes `eval.json`."""

import json
from collections.abc import Iterable
from pathlib import Path

from raft_ray.storage.files import write_whole
from raft_ray.storage.json_files import read_json

FILE = "evaluating.json"


def begin_evaluation(run_dir: Path, models: Iterable[str]) -> None:
    """Records the names of the models that are about to be evaluated."""
    write_whole(run_dir / FILE, json.dumps(list(models)))


def awaited_models(run_dir: Path) -> list[str]:
    """Returns the models of an evaluation that was interrupted, or an empty list."""
    return list(read_json(run_dir / FILE, kind=list)) if (run_dir / FILE).exists() else []


def end_evaluation(run_dir: Path) -> None:
    """Records that `eval.json` has an entry for every model."""
    (run_dir / FILE).unlink(missing_ok=True)
