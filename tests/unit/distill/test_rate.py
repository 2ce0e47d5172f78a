"""The rate's measurement, where the rate is stored, and the brake on rehearsed rows that move too far."""

import math
from types import SimpleNamespace

import pytest

from raft_ray.config import settings
from raft_ray.distill.brake import MIN_FACTOR, Brake
from raft_ray.distill.rate import BATCH_TOKENS, measure_rate, probe_batches
from raft_ray.errors import ModelError, RaftError
from raft_ray.models.prompts import EncodedRow, EncodedRows
from raft_ray.runs.measured_rate import discard_measured_rate, read_rate, write_rate


def test_a_model_whose_drift_is_never_finite_is_refused():
    probe = SimpleNamespace(aim=lambda batch: 1.0, drift=lambda rate: math.nan)
    with pytest.raises(ModelError, match=r"^learner\.measure_lr"):
        measure_rate(probe, [[]], guess=1e-4, effect=1.0)


def test_long_rows_are_cut_and_rehearsed_rows_left_out():
    rows = [EncodedRow(index, [1] * 3000, [2] * 3000, []) for index in range(3)]
    batches = probe_batches(EncodedRows([*rows, EncodedRow(3, [3], [], [3], stream="rehearsal")]))

    assert [sum(map(len, pair)) for batch in batches for pair in batch] == [BATCH_TOKENS] * len(batches)


def test_a_training_that_has_begun_keeps_its_rate_and_cannot_do_without(tmp_path):
    write_rate(tmp_path, 3e-5)
    discard_measured_rate(tmp_path, is_measured=True)
    (tmp_path / "metrics.jsonl").write_text('{"step": 0}\n')
    with pytest.raises(RaftError, match=r"rate\.json: is missing"):
        discard_measured_rate(tmp_path, is_measured=True)
    (tmp_path / "rate.json").write_text('{"lr": "high"}')
    with pytest.raises(RaftError, match="has no learning rate"):
        discard_measured_rate(tmp_path, is_measured=True)
    write_rate(tmp_path, 3e-5)
    discard_measured_rate(tmp_path, is_measured=True)
    assert read_rate(tmp_path) == 3e-5
    discard_measured_rate(tmp_path, is_measured=False)
    assert read_rate(tmp_path) is None


@pytest.mark.usefixtures("workspace")
def test_a_rate_that_is_set_later_is_never_measured_over():
    config = settings.load("raft", ["learner.measure_lr=true", "run.overrides.sft.learner.lr=1e-4"])
    settings.save(config, "stored.yaml")

    assert settings.load("stored.yaml").learner.measure_lr
    assert not settings.load("stored.yaml", ["learner.lr=1e-4"]).learner.measure_lr
    assert not settings.for_method(config, "sft").learner.measure_lr
    assert settings.for_method(config, "sdft").learner.measure_lr
    assert "learner.measure_lr" not in settings.load("auto", ["learner.lr=1e-4"]).run.auto


def test_the_brake_acts_while_the_drift_is_high_says_so_once_and_is_restored():
    brake = Brake(limit=0.1)
    notices = [brake.update(drift) for drift in (0.05, None, 1.4, 1.4, 100)]
    assert [notice is not None for notice in notices] == [False, False, True, False, False]
    assert brake.lr_factor == MIN_FACTOR

    restored = Brake(limit=0.1)
    restored.load_state_dict(brake.state_dict() | {"steps": 5})
    assert restored == brake
    for _ in range(30):
        brake.update(0.01)
    assert brake.lr_factor == 1

    off = Brake(limit=None)
    assert (off.update(100), off.lr_factor, off.state_dict()) == (None, 1, {})
