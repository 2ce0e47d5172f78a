"""Counts the tensors of a model that is built on the meta device, from its config.json alone.

Building a model takes up to a second, and the preset `auto` plans dozens of layouts, so a process keeps the counts.
"""

import math
import os
import re
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch

from raft_ray import models
from raft_ray.config import LoraBase, Sections, TrainingPlan
from raft_ray.distill.student import as_trained, training_dtype
from raft_ray.models.adapters import adaptable_layers, adapted_layers
from raft_ray.models.architectures import layer_values, longest_sequence
from raft_ray.models.damped_adapter import damped_inputs
from raft_ray.models.half_storage import HALF, is_large
from raft_ray.models.head import Head
from raft_ray.models.load_checks import settle_attention
from raft_ray.models.loading import declared_dtype
from raft_ray.models.quantised import saved_bytes
from raft_ray.planning.learner_memory import PACKED_BYTES
from raft_ray.planning.live_memory import LiveTensors
from raft_ray.system.machine import GIB

NEEDS_VALUES = (RuntimeError, TypeError, ValueError, AttributeError)
"""The errors raised on the meta device by models that read tensor values."""
_PARKED_PIECE = 2**28
"""The bytes of the pieces in which a learner copies a tensor to host memory."""


@dataclass(frozen=True)
class ModelSize:
    """The dimensions of a model without an adapter, and its bytes in the precision of `model.dtype`."""

    model_type: str
    parameters: int
    weight_bytes: int
    pinned_bytes: int
    """The size of vLLM's copy of the weights in pinned host memory."""
    layers: int
    hidden: int
    mlp_width: int
    """The inner width of an MLP, or of all experts that a token passes."""
    heads: int
    kv_heads: int
    head_width: int
    vocabulary: int
    context: int | None
    stored_as: torch.dtype | None = None
    """The dtype of the model's files, by its config."""
    half_storable: int = 0
    """The weights that a large model can keep in half precision while it computes in float32; 0 for a small one."""
    largest_tensor_bytes: int = 0

    @property
    def itemsize(self) -> int:
        """The bytes of one weight."""
        return round(self.weight_bytes / self.parameters)

    def mapped_parameters(self, dtype: torch.dtype) -> int:
        """Returns how many frozen weights a process that computes in `dtype` on a CPU reads in place from the files."""
        if dtype is self.stored_as:
            return self.parameters
        return self.half_storable if dtype is torch.float32 and self.stored_as in HALF else 0

    @property
    def incoming_bytes(self) -> int:
        """The bytes that new weights take in an engine beside its own. No tensor is cut, and vLLM copies each once."""
        return min(max(PACKED_BYTES, 2 * self.largest_tensor_bytes), self.weight_bytes)

    def cache_bytes(self, tokens: int, gpus: int = 1) -> int:
        """Returns the bytes of the keys and values of `tokens` tokens on each GPU, if every layer has attention."""
        return 2 * self.layers * max(1, self.kv_heads // gpus) * self.head_width * tokens * self.itemsize

    def engine_cache_gib(self, tokens: int) -> float:
        """Returns the size of an engine's cache that holds `tokens` tokens, with a tenth more for vLLM's blocks."""
        return math.ceil(11 * self.cache_bytes(tokens) / GIB) / 10

    def splits_over(self, gpus: int) -> bool:
        """Returns whether vLLM can split the attention heads and the MLPs evenly over `gpus` GPUs."""
        splits_keys = self.kv_heads % gpus == 0 or gpus % self.kv_heads == 0
        return splits_keys and self.heads % gpus == 0 and self.mlp_width % gpus == 0


@dataclass(frozen=True)
class StudentSize:
    """The parameter counts of the learner's model, including its adapter."""

    parameters: int
    trained: int
    largest_tensor: int
    largest_trained: int
    output_head: int
    basis_bytes: int
    """The size of the fixed bases of `distill.damping`."""
    damped_width: int
    """The most inputs of a damped layer; 0 without damping."""
    saved_bytes: dict[LoraBase, int]
    """The bytes that each quantisation of the frozen weights saves."""
    pinning_factor: float
    """The size of the weights' copy in pinned host memory, relative to the weights."""
    adapted: int = 0
    """The original weights that the adapter changes."""


_models: dict[str, ModelSize] = {}
_students: dict[str, StudentSize] = {}


def model_size(config: Sections, folder: str) -> ModelSize:
    """Returns the size of the model in a folder or on the hub. Raises `ModelError`."""
    key = repr((_identity(config, folder), config.model.dtype))
    if key not in _models:
        _models[key] = _count_model(models.empty_model(folder, config.model), declared_dtype(folder))
    return _models[key]


def student_size(plan: TrainingPlan, folder: str) -> StudentSize:
    """Returns the size of the model in `folder` as `plan` trains it. Raises `ModelError`."""
    lora = replace(plan.learner.lora, base=LoraBase.full)
    key = repr((_identity(plan, folder), training_dtype(plan), lora, plan.objective.damping_rank))
    if key not in _students:
        _students[key] = _count_student(student(plan, folder, settles=False))
    return _students[key]


def student(plan: TrainingPlan, folder: str, *, settles: bool = True) -> Any:
    """Builds the learner's model on the meta device, with its training dtype, adapter and gradient checkpointing.

    Args:
        settles: also choose the attention implementation, which takes a forward pass.
    """
    dtype = training_dtype(plan)
    model = models.empty_model(folder, plan.model, dtype)
    if settles:
        settle_meta_attention(model)
    # peft makes an adapter in float32, DeepSpeed turns it into the model's dtype.
    return as_trained(model, plan, models.split(folder)[1]).to(dtype)


def settle_meta_attention(model: Any) -> None:
    """Chooses a meta model's attention implementation, as `load_model` does for a real model."""
    with suppress(*NEEDS_VALUES), LiveTensors(model):
        settle_attention(model)


def _identity(config: Sections, folder: str) -> list[object]:
    """Returns a cache key for a model's shapes. A local folder counts by its content, since it may be rewritten."""
    trusts = config.model.trust_remote_code
    try:
        files = sorted((entry.name, entry.stat().st_size) for entry in os.scandir(folder))
        return [trusts, files, Path(folder, "config.json").read_bytes()]
    except OSError:
        base, adapter = models.split(folder)
        if adapter is None:
            return [trusts, folder]
        return [_identity(config, base), adapter]


def _count_model(model: Any, stored_as: torch.dtype | None) -> ModelSize:
    text = model.config.get_text_config()
    vocabulary, hidden = Head.of(model).weight.shape

    def dimension(name: str, default: int) -> int:
        return int(max(layer_values(text, name), default=default))

    # vLLM holds a layer's query, key and value weights in one tensor, and its gate and up weights in another.
    fused = Counter[str]()
    for name, parameter in model.named_parameters():
        fused[re.sub(r"\.[kv]_proj", ".q_proj", name).replace(".up_proj", ".gate_proj")] += parameter.nbytes
    heads = dimension("num_attention_heads", 1)
    expert_width = dimension("moe_intermediate_size", dimension("intermediate_size", 4 * hidden))
    return ModelSize(
        model_type=text.model_type,
        parameters=model.num_parameters(),
        weight_bytes=fused.total(),
        pinned_bytes=sum(map(_pinned, fused.values())),
        layers=dimension("num_hidden_layers", 1),
        hidden=hidden,
        mlp_width=expert_width * dimension("num_experts_per_tok", 1),
        heads=heads,
        kv_heads=dimension("num_key_value_heads", heads),
        head_width=dimension("head_dim", dimension("hidden_size", hidden) // heads),
        vocabulary=vocabulary,
        context=longest_sequence(text),
        stored_as=stored_as,
        largest_tensor_bytes=max(fused.values()),
        half_storable=sum(model.get_submodule(name).weight.numel() for name in adaptable_layers(model))
        * is_large(text),
    )


def _count_student(model: Any) -> StudentSize:
    parameters = list(model.parameters())
    trained = [parameter.numel() for parameter in parameters if parameter.requires_grad]
    bases = [each.basis for each in damped_inputs(model).values()]
    last_pieces = [parameter.nbytes % _PARKED_PIECE for parameter in parameters]
    padding = sum(_pinned(piece) - piece for piece in last_pieces)
    return StudentSize(
        parameters=sum(parameter.numel() for parameter in parameters),
        trained=sum(trained),
        adapted=sum(layer.in_features * layer.out_features for layer in adapted_layers(model).values()),
        largest_tensor=max(parameter.numel() for parameter in parameters),
        largest_trained=max(trained),
        output_head=Head.of(model).weight.numel(),
        basis_bytes=sum(basis.nbytes for basis in bases),
        damped_width=max((basis.shape[1] for basis in bases), default=0),
        saved_bytes={base: saved_bytes(model, base) for base in (LoraBase.nf4, LoraBase.int8)},
        pinning_factor=1 + padding / sum(parameter.nbytes for parameter in parameters),
    )


def _pinned(size: int) -> int:
    """Returns the bytes that PyTorch allocates for `size` bytes of pinned memory: the next power of two."""
    return 1 << (size - 1).bit_length() if size else 0
