"""The products with the output head that the losses need, each computed once and without an [n, V] tensor.

Shapes: n positions, C positions of a chunk, K tokens kept by the teacher, V vocabulary, D hidden size.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable
from torch.nn import functional

from raft_ray.models.head import Head

CHUNK_SIZE = 256
"""Positions that have logits over the whole vocabulary at once, on the CPU."""
GPU_CHUNK_BYTES = 2**28
"""The size of a chunk's float32 logits on a GPU."""
_CACHED_ELEMENTS = 2**20
"""How many weights the sparse product gathers at once, so that they are still in the CPU's cache when it reads them."""


def chunk_positions(head: Head, *, on_gpu: bool) -> int:
    """Returns the number of token positions for which full-vocabulary logits are computed at once, to bound memory."""
    return max(CHUNK_SIZE, GPU_CHUNK_BYTES // (4 * head.rows)) if on_gpu else CHUNK_SIZE


def sum_over_chunks(loss: Callable[..., Tensor], head: Head, chunk_size: int, hidden: Tensor, *others: Tensor) -> Any:
    """Returns the sum of `loss(logits, *others)` over chunks of positions.

    Each chunk's gradient is taken while its logits exist, and is added into one [V, D] tensor.

    Args:
        loss: returns a scalar, or a vector of which only the first element has a gradient.
        others: tensors with one entry per position, which are cut into chunks like `hidden`.
    """

    def of_chunk(part: slice, products_CV: Tensor) -> Tensor:
        return loss(head.scaled(products_CV), *(each[part] for each in others))

    if not len(hidden):
        return hidden.new_zeros((), dtype=torch.float32)
    parts = [slice(start, start + chunk_size) for start in range(0, len(hidden), chunk_size)]
    chunks = [(part, partial(of_chunk, part)) for part in parts]
    return _DenseLoss.apply(hidden.to(head.weight.dtype), head.weight, head.bias, chunks, torch.is_grad_enabled())


class _DenseLoss(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any,
        hidden_nD: Tensor,
        weight_VD: Tensor,
        bias_V: Any,
        chunks: list[tuple[slice, Callable[[Tensor], Tensor]]],
        grad_enabled: bool,
    ) -> Tensor:
        needed = [grad_enabled and needs for needs in ctx.needs_input_grad[:3]]
        grad_hidden, grad_weight, grad_bias = (
            torch.zeros_like(each) if needs else None
            for each, needs in zip((hidden_nD, weight_VD, bias_V), needed, strict=True)
        )
        values = []
        for part, loss in chunks:
            products_CV = functional.linear(hidden_nD[part], weight_VD, bias_V)
            with torch.set_grad_enabled(any(needed)):
                value = loss(products_CV.requires_grad_(any(needed)))
                values.append(value.detach())
                if not any(needed):
                    continue
                (grad_CV,) = torch.autograd.grad(value.flatten()[0], products_CV)
            if grad_hidden is not None:
                grad_hidden[part] = grad_CV @ weight_VD
            if grad_weight is not None:
                grad_weight.addmm_(grad_CV.T, hidden_nD[part])
            if grad_bias is not None:
                grad_bias += grad_CV.sum(0)
            del value, products_CV, grad_CV
        ctx.save_for_backward(grad_hidden, grad_weight, grad_bias)
        return torch.stack(values).sum(0)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        factor = grad.flatten()[0]
        return *(None if each is None else each * factor for each in ctx.saved_tensors), None, None


def prefers_sparse(head: Head, kept: int) -> bool:
    """Returns whether computing only `kept` logits per position is faster than computing the whole vocabulary's.

    This holds only in float32 on a CPU, since matrix units for half precision make the full product faster.
    """
    return head.weight.device.type == "cpu" and head.weight.dtype is torch.float32 and 8 * kept <= head.rows


def selected_logits(head: Head, hidden_nD: Tensor, ids_nK: Tensor) -> Tensor:
    """Returns `head.logits(hidden_nD).gather(-1, ids_nK)` without computing the other logits."""
    ids_nK = ids_nK.long()
    products_nK = _SparseProduct.apply(hidden_nD.to(head.weight.dtype), head.weight, ids_nK)
    if head.bias is not None:
        products_nK = products_nK + head.bias.index_select(0, ids_nK.flatten()).view_as(ids_nK)
    return head.scaled(products_nK)


class _SparseProduct(torch.autograd.Function):
    """Computes the logits of selected tokens only. Both gradients are weighted sums of rows, which `embedding_bag` adds
    up in a fixed order."""

    @staticmethod
    def forward(ctx: Any, hidden_nD: Tensor, weight_VD: Tensor, ids_nK: Tensor) -> Tensor:
        ctx.save_for_backward(hidden_nD, weight_VD, ids_nK)
        size = max(1, _CACHED_ELEMENTS // (ids_nK.shape[1] * weight_VD.shape[1]))
        chunks = zip(hidden_nD.split(size), ids_nK.split(size), strict=True)
        parts = [hidden_CD[:, None] @ functional.embedding(ids_CK, weight_VD).mT for hidden_CD, ids_CK in chunks]
        return torch.cat(parts).squeeze(1)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad_nK: Tensor) -> tuple[Tensor | None, ...]:
        hidden_nD, weight_VD, ids_nK = (each.detach() for each in ctx.saved_tensors)
        grad_hidden = functional.embedding_bag(ids_nK, weight_VD, per_sample_weights=grad_nK, mode="sum")
        if not ctx.needs_input_grad[1]:
            return grad_hidden, None, None
        ids, order = ids_nK.flatten().sort(stable=True)
        offsets_V = torch.searchsorted(ids, torch.arange(len(weight_VD)))
        grad_weight = functional.embedding_bag(
            order // ids_nK.shape[1], hidden_nD, offsets_V, per_sample_weights=grad_nK.flatten()[order], mode="sum"
        )
        return grad_hidden, grad_weight, None
