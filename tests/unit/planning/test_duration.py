"""A run says how long it will take, and how to make it shorter."""

import re
import shutil
from dataclasses import replace
from itertools import count

import pytest

from actors.distill.metrics import Metrics
from actors.runtime.forecast import Forecast
from raft_ray.config import settings
from raft_ray.config.scope import Scope
from raft_ray.planning import pass_timing
from raft_ray.planning.duration import Duration, Workload, estimate_duration, operations_per_second, own_tokens
from raft_ray.runs.time_left import shortening_keys

WORKLOAD = Workload(parameters=135_000_000, chats=64, rows=64, test_rows=60, prompt_tokens=16, answer_tokens=8)
KEYS = ["learner.epochs=10", "distill.rewordings=6"]


def estimate(*keys, workload=WORKLOAD, scope=Scope.ALL):
    config = settings.load("raft", [*KEYS, *keys])
    return estimate_duration(settings.for_method(config, "raft"), scope, workload, rate=1e11)


def test_the_estimate_follows_the_model_the_rows_and_the_stages():
    assert estimate(workload=replace(WORKLOAD, parameters=1_350_000_000)).step == pytest.approx(10 * estimate().step)
    assert estimate(workload=replace(WORKLOAD, chats=640, rows=640)).steps == 10 * estimate().steps
    assert estimate(scope=Scope.TRAIN).evaluation == 0 < estimate().evaluation
    assert own_tokens([[1, 2, 3], [1, 2, 4, 5, 6]]) == 2


def test_every_advised_key_shortens_the_run():
    keys = re.findall(r"[\w.]+=\w+", shortening_keys(settings.load("raft", KEYS), 40))
    assert len(keys) == 4
    assert all(estimate(key).total < estimate().total for key in keys)


def test_slow_steps_lengthen_the_evaluation_too_and_a_long_run_gets_advice():
    forecast = Forecast(settings.load("raft", KEYS), Duration(preparation=0, steps=70, step=5, evaluation=120))
    assert forecast.corrected(10, 70, 600) == [
        "The remaining 60 steps take about 10 minutes, and the evaluation up to 4 minutes"
    ]
    assert "learner.epochs=5" in forecast.corrected(10, 70, 3000)[1]


def test_a_model_is_timed_from_its_config_alone(tiny_model, tmp_path, monkeypatch):
    shutil.copy(tiny_model / "config.json", tmp_path)
    config = settings.load("raft", ["model.dtype=float32"])
    assert pass_timing.pass_rate(str(tmp_path), config.model) > 0

    monkeypatch.setattr(pass_timing, "MAX_ELEMENTS", 1)
    assert pass_timing.pass_rate(str(tmp_path), config.model) is None
    assert operations_per_second(config, str(tmp_path)) > 0


@pytest.mark.parametrize(("scores_once", "epoch", "expected"), [(False, 0, 30), (True, 0, 10), (True, 1, 30)])
def test_the_teachers_one_pass_over_stored_answers_does_not_count_for_every_step(scores_once, epoch, expected):
    metrics = Metrics(None)
    metrics.now = count(step=30).__next__
    for _ in range(5):
        metrics.step_done({"epoch": epoch, "seconds": {"wait": 20}})
    assert metrics.seconds_per_step(1, scores_once=scores_once) == expected
