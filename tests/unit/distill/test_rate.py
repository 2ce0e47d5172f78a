"""The measured learning rate, where it is stored, and the brake on rehearsed rows that move too far."""

import copy
from dataclasses import replace
from pathlib import Path
from unittest.mock import MagicMock

import pytest
import torch

from actors.distill import rate_task
from actors.distill.rate_task import training_rate
from raft_ray import models
from raft_ray.config import Config, LoraBase, ModelConfig, settings
from raft_ray.distill.brake import MIN_FACTOR, Brake
from raft_ray.distill.rate import BATCH_TOKENS, general_pairs, measure_rate, probe_batches
from raft_ray.errors import RaftError
from raft_ray.models.prompts import EncodedRow, EncodedRows
from raft_ray.runs.measured_rate import write_rate

EFFECT = 0.005


@pytest.fixture(scope="module")
def probe():
    """The tiny model, two batches and the general answers."""
    folder, config = models.resolve(models.TINY), ModelConfig()
    chat = models.load_chat(folder, config)
    chats = [[{"role": "user", "content": f"Where is lamp {number}?"}] for number in range(4)]
    batch = [(chat.prompt(messages), chat.turn(messages, "It is in the hall.")) for messages in chats]
    return models.load_model(folder, config, torch.float32).eval(), [batch, batch], general_pairs(chat)


def logprobs(model, pairs):
    rows = (model(torch.tensor([prompt + answer])).logits[0, len(prompt) - 1 : -1] for prompt, answer in pairs)
    return [row.log_softmax(-1) for row in rows]


@pytest.mark.parametrize("guess", [1e-7, 1e-3])
def test_a_real_adam_step_at_the_measured_rate_has_the_wanted_effect_whatever_the_guess(probe, guess):
    model, batches, general = probe
    weights = copy.deepcopy(model.state_dict())
    rate = measure_rate(model, batches, general, guess=guess, effect=EFFECT)
    assert all(torch.equal(value, weights[name]) for name, value in model.state_dict().items())

    stepped = copy.deepcopy(model)
    for row, (_, answer) in zip(logprobs(stepped, batches[0]), batches[0], strict=True):
        torch.nn.functional.nll_loss(row, torch.tensor(answer)).div(len(batches[0])).backward()
    progress = rate * sum(float(each.grad.abs().sum()) for each in stepped.parameters())
    torch.optim.Adam(stepped.parameters(), lr=rate, eps=1e-12).step()
    with torch.no_grad():
        before, after = (torch.cat(logprobs(each, general)) for each in (model, stepped))

    drift = float((before.exp() * (before - after)).sum(-1).mean())
    assert drift * progress == pytest.approx(EFFECT, rel=0.35)


def test_half_precision_gives_about_the_same_rate(probe):
    model, batches, general = probe
    full, half = (
        measure_rate(each, batches, general, guess=1e-4, effect=EFFECT)
        for each in (model, copy.deepcopy(model).bfloat16())
    )

    assert half == pytest.approx(full, rel=0.3)


def test_long_rows_are_cut_and_rehearsed_rows_left_out():
    rows = [EncodedRow(index, [1] * 3000, [2] * 3000, []) for index in range(3)]
    batches = probe_batches(EncodedRows([*rows, EncodedRow(3, [3], [], [3], stream="rehearsal")]))

    assert [sum(map(len, pair)) for batch in batches for pair in batch] == [BATCH_TOKENS] * len(batches)


@pytest.mark.usefixtures("workspace")
def test_a_training_that_has_begun_keeps_its_rate_and_cannot_do_without():
    config = settings.load("raft", ["learner.measure_lr=true"])
    Path("metrics.jsonl").write_text('{"step": 0}\n')

    def rate(config):
        return training_rate(config, "", EncodedRows(), 1, None, Path(), None)

    with pytest.raises(RaftError, match=r"rate\.json: is missing"):
        rate(config)
    Path("rate.json").write_text('{"lr": "high"}')
    with pytest.raises(RaftError, match="has no learning rate"):
        rate(config)
    write_rate(Path(), 3e-5)
    assert rate(config) == 3e-5
    assert rate(replace(config, learner=replace(config.learner, measure_lr=False))) == config.learner.lr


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


@pytest.mark.parametrize(("base", "rate"), [("8bit", 3e-5), ("full", None)])
def test_a_quantised_model_stays_on_its_gpu_and_one_that_does_not_fit_is_not_measured_on_the_cpu(
    base, rate, monkeypatch
):
    model = MagicMock(**{"eval.return_value.cuda.side_effect": torch.OutOfMemoryError})
    replaced = {"load_student": model, "measure_rate": 3e-5, "log_to_file": 0, "use_threads": 0, "set_bases": 0}
    for name, result in replaced.items():
        monkeypatch.setattr(rate_task, name, MagicMock(return_value=result))
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    config = Config()
    config.learner.num_gpus, config.learner.lora.rank, config.learner.lora.base = 1, 4, LoraBase(base)

    assert rate_task._measure(config, "", [], [], EFFECT, None, Path(), MagicMock()) == rate
