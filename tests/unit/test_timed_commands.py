"""A failing trainer costs a speed benchmark no other figure."""

import importlib
import sys
from pathlib import Path

import pytest


def test_a_failed_round_is_left_out_of_ratios_and_measured_by_the_next_command(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "benchmarks")
    timed = importlib.import_module("timed_commands")

    def failing():
        timed.watch([sys.executable, "-c", "raise SystemExit(1)"], {}, tmp_path / "metrics.jsonl", None)

    saved = timed.Measurements(tmp_path / "saved.json", {})
    saved.take(0, "short", "one", failing)
    saved.take(0, "short", "other", lambda: {"step, s": 1.0})
    saved.take(1, "short", "one", lambda: {"step, s": 6.0})
    saved.take(1, "short", "other", lambda: {"step, s": 3.0})
    assert timed.median_ratio("step, s", *saved.workloads["short"].values()) == "2.00"
    with pytest.raises(SystemExit, match="round 1, short, one"):
        saved.exit_if_incomplete()

    again = timed.Measurements(tmp_path / "saved.json", {})
    again.take(0, "short", "one", lambda: {"step, s": 4.0})
    again.take(0, "short", "other", failing)
    assert timed.median_ratio("step, s", *again.workloads["short"].values()) == "3.00"
    assert not again.failed
