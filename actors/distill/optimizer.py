"""The AdamW of a learner (`learner.optimizer`): PyTorch's, or bitsandbytes' with quantised or paged states.

DeepSpeed joins the parameters of a group into one tensor, of which ranks have a part each, and gives the optimizer
that.
"""

from collections.abc import Iterable
from typing import Any

import torch
from torch import nn

from raft_ray.config import LearnerConfig, Optimizer
from raft_ray.errors import ModelError

_GROUP = 2**28
"""The maximum number of elements in a group of several parameters, since bitsandbytes pages whole tensors."""
_MAX_PARAMETER_ELEMENTS = 2**31 - 1
"""The maximum number of elements in one parameter: bitsandbytes counts them in 32 bits."""


def make_optimizer(learner: LearnerConfig, parameters: Iterable[nn.Parameter]) -> torch.optim.Optimizer:
    """Builds the AdamW variant that `learner.optimizer` names, for the parameters that require gradients.

    Raises `ModelError` if a parameter has more elements than bitsandbytes supports.
    """
    trained = [parameter for parameter in parameters if parameter.requires_grad]
    options: dict[str, Any] = {
        "lr": learner.lr,
        "betas": (learner.beta1, learner.beta2),
        "weight_decay": learner.weight_decay,
    }
    if learner.optimizer is Optimizer.adamw:
        return torch.optim.AdamW(trained, fused=True, **options)
    from bitsandbytes.optim import AdamW8bit

    made = AdamW8bit if learner.optimizer is Optimizer.adamw_8bit else _paged()
    return made(_groups(trained), **options)


def _groups(parameters: list[nn.Parameter]) -> list[dict[str, Any]]:
    groups: list[list[nn.Parameter]] = []
    free = 0
    for parameter in parameters:
        if (count := parameter.numel()) > _MAX_PARAMETER_ELEMENTS:
            raise ModelError(
                f"learner.optimizer: bitsandbytes takes parameters of up to {_MAX_PARAMETER_ELEMENTS:,} elements, "
                f"and this model has one of {count:,}; set learner.optimizer=adamw"
            )
        if count > free:
            groups.append([])
            free = _GROUP
        groups[-1].append(parameter)
        free -= count
    return [{"params": group} for group in groups]


def _paged() -> Any:
    """Returns a subclass of bitsandbytes' `PagedAdamW` that puts states loaded from a checkpoint in paged memory."""
    from bitsandbytes.optim import PagedAdamW

    class Paged(PagedAdamW):
        def load_state_dict(self, state_dict: dict[str, Any], move_to_device: bool = False) -> None:
            super().load_state_dict(state_dict, move_to_device=False)
            for parameter, state in self.state.items():
                for name in ("state1", "state2"):
                    loaded = state[name]
                    state[name] = self.get_state_buffer(parameter, dtype=loaded.dtype).copy_(loaded)

    return Paged
