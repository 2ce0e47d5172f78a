"""Starts `tracker_stores` with the trackers' packages (`.venv/extras`), and reads what it says."""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np

import raft_ray

LIBRARY = Path(sys.prefix) / "extras"
ROOT = Path(raft_ray.__file__).parents[1]
KEY = "secret-that-nobody-may-read"
TRACKERS = ["tensorboard", "wandb", "mlflow", "trackio", "swanlab"]


def process(run: Path, tracker: str, *actions: str) -> subprocess.CompletedProcess[str]:
    assert (LIBRARY / "wandb").is_dir(), "run make env"
    environment = os.environ | {
        "PYTHONPATH": os.pathsep.join(map(str, (LIBRARY, ROOT, ROOT / "tests" / "support", os.environ["PYTHONPATH"]))),
        "WANDB_MODE": "offline",
        "WANDB_API_KEY": KEY,
        "SWANLAB_MODE": "offline",
        "SWANLAB_API_KEY": KEY,
        "MLFLOW_TRACKING_URI": f"sqlite:///{run.parent}/mlflow.db",
        "MLFLOW_ENABLE_ASYNC_LOGGING": "true",  # Its queue would die with a killed process.
        "MLFLOW_ASYNC_LOGGING_BUFFERING_SECONDS": "5",
        "TRACKIO_DIR": str(run.parent / "trackio"),
        "HOME": str(run.parent),
    }
    command = [sys.executable, "-m", "tracker_stores", tracker, str(run), *actions]
    return subprocess.run(command, env=environment, cwd=run.parent, capture_output=True, text=True, timeout=300)


def done(run: Path, tracker: str, *actions: str) -> str:
    found = process(run, tracker, *actions)
    assert found.returncode == 0, found.stdout[-2000:] + found.stderr[-3000:]
    return found.stdout


def stored(run: Path, tracker: str, *actions: str) -> tuple[dict[tuple[str, int], float], dict[str, Any]]:
    """After the actions `(key, step)` -> number, and what else the store says; no point may be there twice."""
    found = json.loads(done(run, tracker, *actions, "read").splitlines()[-1])
    counts = Counter((key, step) for key, step, _ in found["points"])
    assert [point for point, count in counts.items() if count > 1] == []
    return {(key, step): value for key, step, value in found["points"]}, found


def expected(run: Path, tracker: str) -> dict[tuple[str, int], float]:
    """The same of metrics.jsonl and evaluations.jsonl, by the rule that the documents give."""
    points: dict[tuple[str, int], float] = {}
    for file, prefix in (("metrics.jsonl", ""), ("evaluations.jsonl", "evaluation/")):
        for line in map(json.loads, (run / file).read_text().splitlines()):
            step = line.pop("step")
            for key, value in line.items():
                inner = value if isinstance(value, dict) else {"": value}
                named = {f"{prefix}{key}/{name}".rstrip("/"): each for name, each in inner.items()}
                points |= {(name, step): each for name, each in named.items() if not isinstance(each, str | None)}
    return {at: float(np.float32(value)) for at, value in points.items()} if tracker == "tensorboard" else points
