"""A LoRA adapter whose A is confined to a fixed basis S, which `raft_ray.distill.damping` computes.

    A = S          without `learner.lora.rank`: only B is trained, and the run exports whole weights
    A = M S        with it: M is trained too, and the run's adapter has the usual A and B of that rank

S is a buffer that ZeRO does not shard and checkpoints do not hold. The training's folder stores it once.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch
from safetensors import SafetensorError
from safetensors.numpy import load_file
from torch import Tensor, nn

from raft_ray.config import LoraConfig, TrainingPlan
from raft_ray.errors import ModelError, RaftError, first_line
from raft_ray.models.adapters import adapted_layers, add_adapter, mlp_output_layers

FILE = "damping.safetensors"
FROZEN_SHARE = 0.4
"""The lowest layers stay frozen, which shortens the backward pass and learns the table as well."""
Bases = Mapping[str, np.ndarray]
"""S of each damped layer, by the layer's name."""


class DampedInput(nn.Module):
    """A replacement for peft's `lora_A` that confines LoRA's down-projection A to fixed input directions.

    A is `M @ S`, where S is the frozen `basis` and M is trained. `mixing` is the initial M, or None if A is S itself.
    """

    basis: Tensor

    def __init__(self, basis: Tensor, mixing: Tensor | None) -> None:
        super().__init__()
        self.register_buffer("basis", basis, persistent=False)
        self.mixing = None if mixing is None else nn.Parameter(mixing)

    @property
    def weight(self) -> Tensor:
        """The frozen basis, exposed as `weight` because peft casts the layer's input to that attribute's dtype.

        It is not the effective LoRA matrix A, which `matrix()` returns.
        """
        return self.basis

    def matrix(self) -> Tensor:
        """Returns LoRA's down-projection A, [rank, inputs]: the trained mixing matrix, if any, times the frozen basis.

        Under ZeRO-3, the mixing matrix must be gathered first.
        """
        return self.basis if self.mixing is None else self.mixing @ self.basis.to(self.mixing.dtype)

    def forward(self, inputs: Tensor) -> Tensor:
        matrix = self.matrix()
        return nn.functional.linear(inputs.to(matrix.dtype), matrix)


def add_damped_adapter(model: Any, plan: TrainingPlan) -> None:
    """Adds a LoRA adapter whose A matrices are confined to fixed input directions, and freezes the rest of `model`.

    The directions (one basis per layer) are zero until `set_bases` fills them in. Raises `ModelError`.
    """
    rank, lora = plan.objective.damping_rank, plan.learner.lora
    if not lora.rank:
        if not (layers := mlp_output_layers(model)):
            raise ModelError(
                f"distill.damping.rank={rank}: {type(model).__name__} has no dense MLPs to train; set it to 0"
            )
        lora = LoraConfig(rank=rank, alpha=rank, target_modules=layers[int(FROZEN_SHARE * len(layers)) :])
    add_adapter(model, lora, plan.seed, for_peft=plan.learner.lora.rank > 0)
    generator = torch.Generator().manual_seed(plan.seed)
    for layer in adapted_layers(model).values():
        ((name, plain),) = layer.lora_A.items()
        mixing = None
        if plan.learner.lora.rank:
            mixing = (torch.randn(lora.rank, rank, generator=generator, device="cpu") / rank**0.5).to(plain.weight)
        layer.lora_A[name] = DampedInput(plain.weight.new_zeros(rank, plain.in_features), mixing)


def damped_inputs(model: Any) -> dict[str, DampedInput]:
    """Returns the model's `lora_A` modules that are confined to fixed input directions, by LoRA layer name."""
    inputs = {name: each for name, layer in adapted_layers(model).items() for each in layer.lora_A.values()}
    return {name: each for name, each in inputs.items() if isinstance(each, DampedInput)}


def set_bases(model: Any, bases: Bases) -> None:
    """Copies into each damped LoRA layer its basis: the fixed input directions to which its A matrix is confined.

    `bases` maps layer names to matrices. Raises `RaftError` if the bases are of another model or rank.
    """
    for name, damped in damped_inputs(model).items():
        if name not in bases or bases[name].shape != damped.basis.shape:
            raise RaftError(f"{FILE}: does not fit the layer {name}; put the file back, or start anew with --run-dir")
        device = "cpu" if damped.basis.is_meta else damped.basis.device
        damped.basis = torch.tensor(bases[name], dtype=damped.basis.dtype, device=device)


def as_plain_adapter(model: Any, name: str, trained: Tensor) -> tuple[str, Tensor]:
    """Converts a damped LoRA layer's `mixing` parameter to a standard `lora_A` weight, and returns name and tensor.

    The weight is `trained` times the layer's frozen basis. Other parameters are returned unchanged.
    """
    owner, _, last = name.rpartition(".")
    if last != "mixing":
        return name, trained
    basis = model.get_submodule(owner).basis
    return f"{owner}.weight", (trained.to(basis) @ basis).to(trained)


def read_bases(folder: Path) -> Bases:
    """Loads the fixed input directions of each damped LoRA layer from a training's folder, by layer name.

    Raises `RaftError` if the file is missing or damaged.
    """
    try:
        return load_file(folder / FILE)
    except (OSError, SafetensorError) as error:
        raise RaftError(
            f"{folder / FILE}: cannot be read ({first_line(error)}), and the checkpoints there need it; put it back, "
            "or start a new run with --run-dir"
        ) from error
