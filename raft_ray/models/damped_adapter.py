"""A LoRA adapter whose A is confined to a fixed basis S, which `raft_ray.distill.damping` computes.

    A = S          without `learner.lora.rank`: only B is trained, and the run exports whole weights
    A = M S        with it: M is trained too, and the run's adapter has the usual A and B of that rank

S is a buffer that ZeRO does not shard and checkpoints do not hold. The training's folder stores it once.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch
from safetensors import SafetensorError
from safetensors.numpy import load_file
from torch import Tensor, nn

from raft_ray.config import Config, LoraConfig
from raft_ray.errors import ModelError, RaftError, first_line
from raft_ray.models.adapters import adapted_layers, add_adapter, mlp_outputs, target_modules

FILE = "damping.safetensors"
FROZEN_SHARE = 0.4
"""The lowest layers stay frozen, which shortens the backward pass and learns the table as well."""
Bases = Mapping[str, np.ndarray]
"""S of each damped layer, by the layer's name."""


class DampedInput(nn.Module):
    """Takes the place of peft's `lora_A`. `mixing` is the initial M, or None if A is S itself."""

    basis: Tensor

    def __init__(self, basis: Tensor, mixing: Tensor | None) -> None:
        super().__init__()
        self.register_buffer("basis", basis, persistent=False)
        self.mixing = None if mixing is None else nn.Parameter(mixing)

    @property
    def weight(self) -> Tensor:
        """peft casts the layer's input to the dtype of this tensor. A itself is `matrix()`."""
        return self.basis

    def matrix(self) -> Tensor:
        """Returns A, [rank, inputs]. Under ZeRO-3, M must be gathered."""
        return self.basis if self.mixing is None else self.mixing @ self.basis.to(self.mixing.dtype)

    def forward(self, inputs: Tensor) -> Tensor:
        matrix = self.matrix()
        return nn.functional.linear(inputs.to(matrix.dtype), matrix)


def add_damped_adapter(model: Any, config: Config) -> None:
    """Adds the adapter and freezes everything else. Its bases are zero until `set_bases`. Raises `ModelError`."""
    rank, lora = config.distill.damping.rank, config.learner.lora
    if not lora.rank:
        if not (layers := _upper_mlp_outputs(model)):
            raise ModelError(
                f"distill.damping.rank={rank}: {type(model).__name__} has no dense MLPs to train; set it to 0"
            )
        lora = LoraConfig(rank=rank, alpha=rank, target_modules=layers)
    add_adapter(model, lora, config.run.seed)
    generator = torch.Generator().manual_seed(config.run.seed)
    for layer in adapted_layers(model).values():
        ((name, plain),) = layer.lora_A.items()
        mixing = None
        if config.learner.lora.rank:
            mixing = (torch.randn(lora.rank, rank, generator=generator, device="cpu") / rank**0.5).to(plain.weight)
        layer.lora_A[name] = DampedInput(plain.weight.new_zeros(rank, plain.in_features), mixing)


def _upper_mlp_outputs(model: Any) -> list[str]:
    if not (ends := mlp_outputs(model)):
        return []
    _, excluded = target_modules(model, ends)
    endings = tuple(f".{end}" for end in ends)
    names = [name for name, _ in model.named_modules() if name.endswith(endings) and name not in excluded]
    return names[int(FROZEN_SHARE * len(names)) :]


def damped_inputs(model: Any) -> dict[str, DampedInput]:
    """Returns the `DampedInput` of each damped layer, by the layer's name."""
    inputs = {name: each for name, layer in adapted_layers(model).items() for each in layer.lora_A.values()}
    return {name: each for name, each in inputs.items() if isinstance(each, DampedInput)}


def set_bases(model: Any, bases: Bases) -> None:
    """Gives each damped layer its basis. Raises `RaftError` if the bases are of another model or rank."""
    for name, damped in damped_inputs(model).items():
        if name not in bases or bases[name].shape != damped.basis.shape:
            raise RaftError(f"{FILE}: does not fit the layer {name}; put the file back, or start anew with --run-dir")
        device = "cpu" if damped.basis.is_meta else damped.basis.device
        damped.basis = torch.tensor(bases[name], dtype=damped.basis.dtype, device=device)


def as_plain_adapter(model: Any, name: str, trained: Tensor) -> tuple[str, Tensor]:
    """Turns a trained M into the A of an ordinary adapter, under A's name. Other tensors are returned as they are."""
    owner, _, last = name.rpartition(".")
    if last != "mixing":
        return name, trained
    basis = model.get_submodule(owner).basis
    return f"{owner}.weight", (trained.to(basis) @ basis).to(trained)


def read_bases(folder: Path) -> Bases:
    """Reads the bases of the training in `folder`. Raises `RaftError` if the file is missing or damaged."""
    try:
        return load_file(folder / FILE)
    except (OSError, SafetensorError) as error:
        raise RaftError(
            f"{folder / FILE}: cannot be read ({first_line(error)}), and the checkpoints there need it; put it back, "
            "or start a new run with --run-dir"
        ) from error
