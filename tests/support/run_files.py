"""A training, and what it leaves behind as the tests compare it."""

import json
import shutil
from pathlib import Path
from typing import Any

from raft_ray.config import Config


def run(config: Config) -> Path:
    """Train, and return the run folder."""
    from actors.run import train

    return train(config).parent


def lines(path: Path) -> list[dict[str, Any]]:
    """The objects of a JSONL file."""
    return [json.loads(line) for line in path.read_text().splitlines()]


def without_times(records: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Metrics without what differs from run to run."""
    return [{key: value for key, value in line.items() if key != "seconds"} for line in records]


def outcome(run_dir: Path) -> dict[str, Any]:
    """All of a run that its seed decides, whoever died on the way."""
    return {
        "metrics": without_times(lines(run_dir / "metrics.jsonl")),
        "trace": lines(run_dir / "trace.jsonl"),
        "weights": (run_dir / "model" / "model.safetensors").read_bytes(),
    }


def cut_back(run_dir: Path, copy: Path, step: int) -> Path:
    """A copy of a run that has ended, as a driver leaves one that is killed before it has a checkpoint after `step`."""
    shutil.copytree(run_dir, copy)
    for name in ("model", "adapter"):
        shutil.rmtree(copy / name, ignore_errors=True)
    for checkpoint in (copy / "checkpoints").glob("checkpoint_0*"):
        if int(checkpoint.name.split("_")[1]) > step:
            shutil.rmtree(checkpoint)
    return copy
