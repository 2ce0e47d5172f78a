"""Trackers show what metrics.jsonl has, in their own offline stores, which `make env` can read (`.venv/extras`)."""

import json
from pathlib import Path
from typing import Any

import pytest
from tracker_process import KEY, done, expected, process, stored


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
