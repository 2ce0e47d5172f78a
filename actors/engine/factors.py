"""Sends an adapter as its factors, which a rollout actor merges into frozen weights from the model's files.

    learner                                   rollout actor
      fixed_factors      once ─────────────>    FrozenWeights.merged:  W + scaling · B A  ──>  vLLM
      trained_factors    each version ─────>

A factor is named after its layer, as in `model.layers.3.mlp.down_proj.B`. A damped layer's A is fixed, unless
`learner.lora` makes it a trained product.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import torch
from torch import Tensor

from actors.engine.weights import gathered
from raft_ray.config import TrainingPlan
from raft_ray.distill.student import beneath_adapter, training_dtype
from raft_ray.models.adapters import (
    adapted_layers,
    adapter_parameters,
    factors,
    is_mlp_output,
    packs_experts,
    persistent_buffers,
    with_update,
)
from raft_ray.models.loading import mapped_model
from raft_ray.models.rounding import Noise, dither


def is_sum_of_factors(model: Any) -> bool:
    """Returns whether B and A are all that is trained. A DoRA adapter that is continued has magnitudes too."""
    return not any(layer.lora_magnitude_vector for layer in adapted_layers(model).values())


def fixed_factors(model: Any, zero_stage: int) -> Iterator[tuple[str, Tensor]]:
    """Yields each adapted layer's scaling, and its A if that is not trained. All ranks must iterate to the end."""
    for name, layer in adapted_layers(model).items():
        with gathered(adapter_parameters(layer), zero_stage):
            _, a, scaling = factors(layer)
        yield f"{name}.scaling", torch.tensor([scaling], dtype=torch.float64)
        if not _trains_a(layer):
            yield f"{name}.A", a


def trained_factors(model: Any, zero_stage: int) -> Iterator[tuple[str, Tensor]]:
    """Yields each adapted layer's B, and its A if that is trained. All ranks must iterate to the end."""
    for name, layer in adapted_layers(model).items():
        with gathered(adapter_parameters(layer), zero_stage):
            b, a, _ = factors(layer)
            trained = {"B": b, "A": a} if _trains_a(layer) else {"B": b}
            copies = {f"{name}.{letter}": tensor.to("cpu", copy=True) for letter, tensor in trained.items()}
        yield from copies.items()


def _trains_a(layer: Any) -> bool:
    return any(True for _ in layer.lora_A.parameters())


class FrozenWeights:
    """The weights beneath the learners' adapter, mapped from the model's files.

    Create it before a vLLM engine, since vLLM changes some of transformers' classes. Raises `ModelError`.
    """

    def __init__(self, plan: TrainingPlan, folder: str) -> None:
        self._model = mapped_model(beneath_adapter(plan.learner, folder), plan.model)
        self._trained_dtype = training_dtype(plan)
        self._dtype = getattr(torch, plan.model.dtype.value)

    def tensors(self) -> list[Tensor]:
        """Returns the frozen weights, in the precision of their files."""
        return list(self._model.parameters())

    def reloads_alone(self, given: Mapping[str, Tensor]) -> bool:
        """Returns whether vLLM can reload the adapted layers without the others.

        It fuses an MLP's output with no other layer, unless that is a shared expert's.
        """
        return all(is_mlp_output(name.rpartition(".")[0]) for name in given) and not packs_experts(self._model)

    def merged(self, given: Mapping[str, Tensor], *, whole: bool) -> Iterator[tuple[str, Tensor]]:
        """Yields the tensors that `full_tensors` would yield for the learners' model, one at a time.

        Args:
            given: the fixed and the trained factors, by name.
            whole: also yield the tensors of the layers that have no adapter.
        """
        # A tensor-parallel engine has forked its workers by now, so this process may start CUDA too.
        device = "cuda" if torch.cuda.is_available() else "cpu"
        for name, parameter in self._model.named_parameters():
            layer, _, part = name.rpartition(".")
            is_adapted = f"{layer}.B" in given
            if not (whole or is_adapted):
                continue
            weight = parameter.detach().to(self._trained_dtype)
            if is_adapted and part == "weight":
                b, a, scaling = (given[f"{layer}.{each}"].to(device) for each in ("B", "A", "scaling"))
                weight = dither(with_update(weight.to(device), b, a, float(scaling)), self._dtype, Noise.merging)
            yield name, weight.to(self._dtype)
        if whole:
            yield from persistent_buffers(self._model)
