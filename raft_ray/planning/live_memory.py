"""Measures the peak tensor memory of forward and backward passes without allocating it.

The learner's and the teacher's passes run on PyTorch's meta device, which computes shapes alone, and what lives at the
same time is added up. They are made of the real model, losses and head, so that a change there changes the result. Only
attention is replaced: on a meta tensor PyTorch would take the kernel that keeps [B, H, L, L], on a CPU or GPU it takes
one that keeps query, key, value and result.

Shapes: B rows, L tokens, H heads, n predicting positions, K kept by the teacher, D hidden.
"""

import weakref
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any
from unittest.mock import patch

import torch
from torch import Tensor
from torch.autograd.graph import saved_tensors_hooks
from torch.nn import functional
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from raft_ray.distill.head_products import CHUNK_SIZE
from raft_ray.distill.losses import sft_loss, topk_kl_from_hidden
from raft_ray.distill.teacher import top_logprobs
from raft_ray.models.head import Head, last_hidden

_VALUES = tuple(getattr(torch.ops.aten, name).default for name in ("_local_scalar_dense", "item", "is_nonzero"))
"""Operations that look at a tensor's value."""


Layout = tuple[torch.Size, tuple[int, ...], torch.dtype, torch.device]


def _layout(tensor: Tensor) -> Layout:
    return tensor.shape, tensor.stride(), tensor.dtype, tensor.device


def _with_layouts(value: Any) -> Any:
    """Replaces each tensor in nested lists or tuples with its (shape, strides, dtype, device), for a cache key.

    PyTorch's `tree_map` would take longer than the operation that is cached.
    """
    if isinstance(value, list | tuple):
        return [_with_layouts(each) for each in value]
    return _layout(value) if isinstance(value, Tensor) else value


class LiveTensors(TorchDispatchMode):
    """Adds up the bytes of the tensors that are made while it is active, for as long as each lives. Parameters and
    buffers of the `model`, and views of them, do not count."""

    def __init__(self, model: Any) -> None:
        super().__init__()
        self.now = self.peak = 0
        self._known: dict[int, Any] = {}
        self._layouts: dict[tuple[Any, str], Layout] = {}
        for tensor in (*model.parameters(), *model.buffers()):
            self._known[tensor.untyped_storage()._cdata] = tensor

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if func in _VALUES and args[0].is_meta:
            # Models ask whether a mask hides nothing; here none does.
            return True
        made = self._result(func, args, kwargs or {})
        for tensor in [made] if isinstance(made, Tensor) else tree_leaves(made):
            if isinstance(tensor, Tensor):
                self._add(tensor.untyped_storage())
        return made

    def _result(self, func: Any, args: Any, kwargs: Any) -> Any:
        """Runs an operation and returns its result. Most meta kernels are written in Python and every layer repeats
        them, so the layout of a new tensor is found once for the same arguments."""
        if func.is_view or func._schema.is_mutable:
            return func(*args, **kwargs)
        key = func, repr(_with_layouts((args, *kwargs.items())))
        if key in self._layouts:
            shape, strides, dtype, device = self._layouts[key]
            return torch.empty_strided(shape, strides, dtype=dtype, device=device)
        made = func(*args, **kwargs)
        if isinstance(made, Tensor) and made.is_meta:
            # Some, such as `_unsafe_view`, give an argument's memory without saying so.
            given = {each.untyped_storage()._cdata for each in tree_leaves((args, kwargs)) if isinstance(each, Tensor)}
            storage = made.untyped_storage()
            if storage._cdata not in given and storage.nbytes() == made.nbytes:
                self._layouts[key] = _layout(made)
        return made

    def _add(self, storage: Any) -> None:
        key, size = storage._cdata, storage.nbytes()
        if key not in self._known:
            self._known[key] = weakref.ref(storage, lambda _: self._remove(key, size))
            self.now += size
            self.peak = max(self.peak, self.now)

    def _remove(self, key: int, size: int) -> None:
        del self._known[key]
        self.now -= size


class HostTensors(saved_tensors_hooks):
    """Simulates `save_on_cpu` on the meta device, and counts the bytes of activations that it would offload."""

    def __init__(self) -> None:
        self.bytes = 0
        super().__init__(self._pack, lambda saved: torch.empty(saved[0], dtype=saved[1], device="meta"))

    def _pack(self, tensor: Tensor) -> tuple[torch.Size, torch.dtype]:
        self.bytes += tensor.nbytes
        return tensor.shape, tensor.dtype


def _attend(query: Tensor, key: Tensor, value: Tensor, attn_mask: Tensor | None = None, **_: Any) -> Tensor:
    """Computes attention with the fused CPU kernel, which takes an additive mask."""
    mask = None if attn_mask is None else attn_mask.to(query.dtype)
    return torch.ops.aten._scaled_dot_product_flash_attention_for_cpu(query, key, value, attn_mask=mask)[0]


def training_bytes(
    model: Any,
    tokens: int,
    *,
    length: int,
    top_k: int | None,
    shared: bool,
    keeps: bool = True,
    host: HostTensors | None = None,
    chunk_size: int = CHUNK_SIZE,
) -> int:
    """Returns the peak bytes of a micro-batch's forward and backward pass, excluding parameters.

    Args:
        model: a causal model on the meta device, as it is trained: adapter, dtype, gradient checkpointing.
        tokens: of the micro-batch, in rows of `length`.
        top_k: K of the KL, which half of the tokens have then; none without distillation.
        shared: rows bring their own mask (`learner.share_prompt`).
        keeps: gradients stay, in the parameters' dtype; else each is gone as soon as it is there.
        host: takes the model's saved tensors, which do not count.
        chunk_size: positions that have logits at once.

    Raises whatever a model raises that needs values, such as one that routes tokens to experts.
    """
    model.train()
    hooks = [
        parameter.register_post_accumulate_grad_hook(lambda p: setattr(p, "grad", None))
        for parameter in model.parameters()
        if parameter.requires_grad and not keeps
    ]

    def step() -> None:
        with host or nullcontext():
            hidden = _hidden(model, tokens, length, shared)
        head, half = Head.of(model), hidden.shape[0] // 2 if top_k else hidden.shape[0]
        weight = torch.empty(half, device="meta")
        labels = torch.empty(half, dtype=torch.long, device="meta")
        loss = sft_loss(hidden[:half], head.weight, labels, weight, chunk_size, head)
        if top_k:
            ids = torch.empty(half, min(top_k, head.rows), dtype=torch.int32, device="meta")
            values = torch.empty(ids.shape, dtype=torch.float16, device="meta")
            loss = loss + topk_kl_from_hidden(hidden[-half:], head.weight, ids, values, weight, 1.0, chunk_size, head)
        loss.backward()

    try:
        return _peak(model, step)
    finally:
        model.zero_grad(set_to_none=True)
        for hook in hooks:
            hook.remove()


@torch.no_grad()
def scoring_bytes(model: Any, tokens: int, *, length: int, top_k: int) -> int:
    """Returns the peak bytes of the teacher's forward pass over `tokens` tokens, excluding parameters.

    `model` is on the meta device, so one that needs tensor values, as for routing to experts, raises its own error.
    """
    head = Head.of(model.eval())
    kept = min(top_k, head.rows)
    return _peak(model, lambda: top_logprobs(torch.cat([_hidden(model, tokens, length, False)]), head, kept))


def _hidden(model: Any, tokens: int, length: int, shared: bool) -> Tensor:
    """Runs the model on dummy rows, and returns their flattened hidden states, [n, D]."""
    rows, length = max(1, tokens // length), min(length, tokens)
    ids = torch.empty(rows, length, dtype=torch.long, device="meta")
    mask = torch.empty(rows, 1, length, length, dtype=torch.bool, device="meta") if shared else None
    return last_hidden(model, ids, attention_mask=mask).flatten(0, 1)


def _peak(model: Any, work: Callable[[], object]) -> int:
    # Attention is patched because a mode would miss the recomputation of checkpointed layers.
    with LiveTensors(model) as live, patch.object(functional, "scaled_dot_product_attention", _attend):
        work()
    return live.peak
