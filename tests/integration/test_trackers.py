"""Trackers show what metrics.jsonl has, in their own offline stores, which `make env` can read (`.venv/extras`)."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import raft_ray

LIBRARY = Path(sys.prefix) / "extras"
ROOT = Path(raft_ray.__file__).parents[1]
KEY = "secret-that-nobody-may-read"
TRACKERS = ["tensorboard", "wandb", "mlflow", "trackio", "swanlab"]


def process(run: Path, tracker: str, *actions: str) -> subprocess.CompletedProcess[str]:
    assert (LIBRARY / "wandb").is_dir(), "run make env"
    environment = os.environ | {
        "PYTHONPATH": os.pathsep.join(map(str, (LIBRARY, ROOT, ROOT / "tests", os.environ["PYTHONPATH"]))),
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


@pytest.mark.parametrize("tracker", TRACKERS)
def test_a_store_has_the_numbers_of_metrics_jsonl_once_after_a_kill_and_a_resumption(
    tracker: str, tmp_path: Path
) -> None:
    run = tmp_path / "study"
    assert process(run, tracker, "write:0:5:kill").returncode == -signal.SIGKILL
    points, found = stored(run, tracker, "write:3:8:close")
    metrics = expected(run, tracker)
    assert {step for _, step in metrics} == set(range(10))
    assert {at: metrics[at] for at in metrics if at[0].startswith("evaluation/accuracy")}.keys() == {
        ("evaluation/accuracy", step) for step in (3, 6, 9)
    }
    assert metrics["seconds/wait", 8] == 2.0
    assert points == metrics
    assert str(found["config"]["run.seed"]) == "3"
    assert float(found["config"]["learner.lr"]) == 1e-5
    assert found.get("names", [["study-raft-seed3", "study"]]) == [["study-raft-seed3", "study"]]

    done(run, tracker, "evaluate")
    points, _ = stored(run, tracker, "evaluate")  # as a run does that is resumed after its end
    scores = {key: value for (key, _), value in points.items() if key.startswith("eval/")}
    assert scores == pytest.approx(
        {
            "eval/domain/accuracy": 0.75,
            "eval/mmlu/5-shot/accuracy": 1 / 3,
            "eval/base/domain/accuracy": 0.25,
            "eval/base/ifeval/prompt_strict": 0.5,
        }
    )
    assert {at: value for at, value in points.items() if at[0] not in scores} == metrics

    written = [path for path in tmp_path.rglob("*") if path.is_file() and KEY.encode() in path.read_bytes()]
    assert written == []


@pytest.mark.parametrize(
    ("tracker", "states"),
    [
        ("wandb", [255, 1, 0]),
        ("mlflow", ["KILLED", "FAILED", "FINISHED"]),
        ("swanlab", ["RUN_STATE_ABORTED", "RUN_STATE_CRASHED", "RUN_STATE_FINISHED"]),
    ],
)
def test_a_runs_state_says_how_its_last_start_ended(tracker: str, states: list[Any], tmp_path: Path) -> None:
    """The last start has no new step, as where the export had failed."""
    actions = ["write:0:1:interrupted", "read", "write:2:3:failed", "read", "write:4:3:close", "read"]
    printed = done(tmp_path / "study", tracker, *actions).splitlines()
    assert [json.loads(line)["state"] for line in printed if line.startswith('{"points"')] == states


def test_a_tracker_that_is_new_to_a_run_gets_the_steps_before_it(tmp_path: Path) -> None:
    run = tmp_path / "study"
    done(run, "tensorboard", "write:0:2:close")
    points, _ = stored(run, "mlflow", "write:3:4:close")
    assert points == expected(run, "mlflow")


@pytest.mark.parametrize("tracker", ["wandb", "swanlab"])
def test_a_training_has_a_run_of_its_own_after_one_whose_tracker_failed(tracker: str, tmp_path: Path) -> None:
    """These clients have one run per process unless they are told otherwise."""
    run = tmp_path / "study"
    points, _ = stored(run, tracker, "abandon", "write:0:2:close")
    assert points == expected(run, tracker)


def test_trackio_doubles_no_run_on_a_network_file_system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TRACKIO_STORAGE_MODE", "jsonl")
    run = tmp_path / "study"
    points, _ = stored(run, "trackio", "write:0:2:close", "write:3:4:close")
    assert points == expected(run, "trackio")


@pytest.mark.parametrize("storage", ["sqlite", "jsonl"])
def test_a_trackio_server_that_takes_nothing_is_told_of(
    storage: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TRACKIO_STORAGE_MODE", storage)
    monkeypatch.setenv("TRACKIO_SERVER_URL", f"http://127.0.0.1:1/?write_token={KEY}")
    found = process(tmp_path / "study", "trackio", "write:0:2:close")
    assert "of this training: ConnectionError: its server has not taken all metrics" in found.stderr
    assert KEY not in found.stdout + found.stderr
