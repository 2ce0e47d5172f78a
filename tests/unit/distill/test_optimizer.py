"""The optimizers of a learner: as good as PyTorch's AdamW, and the same after their state was saved and loaded."""

import io
import math
from functools import partial
from typing import Any

import pytest
import torch
from torch import nn

from actors.distill import optimizer as module
from actors.distill.optimizer import make_optimizer
from actors.distill.student_engine import _clip
from raft_ray.config import LearnerConfig, Optimizer
from raft_ray.errors import ModelError

pytestmark = pytest.mark.filterwarnings("ignore:Paged optimizers are not supported on CPU")
KINDS = pytest.mark.parametrize("kind", list(Optimizer))
TARGET = torch.linspace(-1, 1, 8192).view(64, 128)


def weights() -> nn.Parameter:
    return nn.Parameter(torch.zeros(64, 128))


def train(weight: nn.Parameter, optimizer: torch.optim.Optimizer, steps: int) -> None:
    for _ in range(steps):
        optimizer.zero_grad()
        (weight - TARGET).square().sum().backward()  # type: ignore[no-untyped-call]
        optimizer.step()


def config(kind: Optimizer) -> LearnerConfig:
    return LearnerConfig(optimizer=kind, lr=0.01, beta1=0.8, beta2=0.95, weight_decay=0.1)


@KINDS
def test_all_go_where_adamw_goes_with_the_settings_of_the_config(kind: Optimizer) -> None:
    want = weights()
    train(want, torch.optim.AdamW([want], lr=0.01, betas=(0.8, 0.95), weight_decay=0.1), 50)
    found = weights()
    train(found, make_optimizer(config(kind), [found, nn.Parameter(torch.ones(1), requires_grad=False)]), 50)
    assert (found - want).abs().max() < (0.02 if kind is Optimizer.adamw_8bit else 1e-5)
    assert want.abs().max() > 0.3


@KINDS
def test_a_loaded_state_goes_on_bit_for_bit(kind: Optimizer) -> None:
    whole, parts = weights(), weights()
    train(whole, make_optimizer(config(kind), [whole]), 5)
    first = make_optimizer(config(kind), [parts])
    train(parts, first, 3)
    file = io.BytesIO()
    torch.save(first.state_dict(), file)
    file.seek(0)
    second = make_optimizer(config(kind), [parts])
    second.load_state_dict(torch.load(file, weights_only=True))
    train(parts, second, 2)
    assert torch.equal(parts, whole)


@KINDS
def test_gradients_that_are_not_finite_change_nothing(kind: Optimizer) -> None:
    weight = weights()
    optimizer: Any = make_optimizer(config(kind), [weight])
    optimizer.register_step_pre_hook(partial(_clip, 1.0))
    train(weight, optimizer, 2)
    before = weight.detach().clone()
    weight.grad = torch.full_like(weight, math.nan)
    optimizer.step()
    assert torch.equal(weight, before)
    assert not math.isfinite(optimizer._global_grad_norm)
    train(weight, optimizer, 1)
    assert 0 < (weight - before).abs().max() < 0.1


def test_a_paged_state_is_paged_again_when_it_is_loaded(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a CPU bitsandbytes pages nothing: the test marks its buffers in its place."""
    weight = weights()
    first, second = (make_optimizer(config(Optimizer.paged), [weight]) for _ in range(2))
    train(weight, first, 1)
    made: list[torch.Tensor] = []

    def buffer(parameter: torch.Tensor, dtype: torch.dtype) -> torch.Tensor:
        made.append(torch.zeros_like(parameter, dtype=dtype))
        return made[-1]

    monkeypatch.setattr(second, "get_state_buffer", buffer)
    second.load_state_dict(first.state_dict())
    state = second.state[weight]
    assert [state["state1"] is made[0], state["state2"] is made[1]] == [True, True]
    assert torch.equal(state["state2"], first.state[weight]["state2"])


def test_parameters_come_in_groups_that_bitsandbytes_can_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_GROUP", 100)
    sizes = [60, 30, 20, 300, 10, 90]
    made: Any = make_optimizer(config(Optimizer.adamw_8bit), [nn.Parameter(torch.zeros(size)) for size in sizes])
    groups = [[parameter.numel() for parameter in group["params"]] for group in made.param_groups]
    assert groups == [[60, 30], [20], [300], [10, 90]]
    huge = nn.Parameter(torch.empty(2**31, device="meta"))
    with pytest.raises(ModelError, match=r"2,147,483,648; set learner\.optimizer=adamw"):
        make_optimizer(config(Optimizer.paged), [huge])
