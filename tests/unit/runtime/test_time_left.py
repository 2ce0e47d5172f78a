"""A run says how long it will take, and how to make it shorter."""

import re
from itertools import count

import pytest

from actors.distill.metrics import Metrics
from raft_ray.config import settings
from raft_ray.runs.time_left import forecast

KEYS = ["learner.epochs=10", "distill.rewordings=6"]


def test_a_short_run_says_its_time_and_gets_no_advice():
    assert forecast(settings.load("raft", KEYS), 10, 70, 2400) == ["The remaining 60 steps take about 40 minutes"]


def test_a_run_that_is_long_with_its_baselines_names_the_keys_that_shorten_it():
    time, advice = forecast(settings.load("raft", [*KEYS, "run.baselines=[sft,replay]"]), 10, 70, 2400)

    assert time == "The remaining 60 steps take about 40 minutes, and the training of sft and replay follows"
    assert re.findall(r"[\w.]+=[\w\[\]]+", advice) == [
        "learner.epochs=5",
        "distill.target=gold",
        "distill.rewordings=2",
        "eval.ifeval_rows=0",
        "run.baselines=[]",
    ]


@pytest.mark.parametrize(("scores_once", "epoch", "expected"), [(False, 0, 30), (True, 0, 10), (True, 1, 30)])
def test_the_teachers_one_pass_over_stored_answers_does_not_count_for_every_step(scores_once, epoch, expected):
    metrics = Metrics(None)
    metrics.now = count(step=30).__next__
    for _ in range(5):
        metrics.step_done({"epoch": epoch, "seconds": {"wait": 20}})
    assert metrics.seconds_per_step(1, scores_once=scores_once) == expected
