"""Attention over a prefix tree whose nodes are laid out in depth-first order (`raft_ray.models.prefix_tree`).

Token q attends to token k if `k <= q < ends[k]`. Neither layout below has an [N, N] mask or computes a query twice.

- `TreeBlocks` is for the CPU, where attention with a mask costs no more than without one. Queries are taken in blocks,
  and the keys of a block are its own tokens and the ancestors of its first one.
- `TreeBranches` is for GPUs. Each unbranched run of tokens is one sequence of variable-length attention, whose keys are
  its ancestors followed by itself.

Shapes: N tokens of the flat sequence, Q queries and S keys, H heads, D head size.
"""

import logging
import math
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

MIN_BLOCK = 128
"""The least number of queries in a block. A block also has at least as many queries as ancestors, so that the keys of
all blocks together grow linearly with N."""

HeadShapes = tuple[tuple[int, int], ...]
"""The number of heads and the head size of an attention layer's queries, keys and values."""


def _visible(ends_N: Tensor, start: int, stop: int) -> Tensor:
    """Returns the indices of the tokens that tokens `start` to `stop` of a flattened prefix tree may attend to.

    These are the ancestors of token `start`, followed by the range itself. `ends_N` holds, for each token, the index
    after its last descendant.
    """
    return (ends_N[:stop] > start).nonzero()[:, 0]


class TreeBlocks:
    """CPU attention for a batch packed as a prefix tree, in which each token attends only to its own prefix.

    Queries are processed in masked chunks and in float32, which on a CPU is faster than bfloat16 at these lengths.
    """

    def __init__(self, ends_N: Tensor, positions: list[int]) -> None:
        self.keys: list[Tensor] = []
        self.biases: list[Tensor] = []
        start = 0
        while start < len(positions):
            stop = min(len(positions), start + max(MIN_BLOCK, positions[start]))
            keys_S, queries_Q1 = _visible(ends_N, start, stop), torch.arange(start, stop)[:, None]
            self.keys.append(keys_S)
            self.biases.append(torch.where((keys_S <= queries_Q1) & (queries_Q1 < ends_N[keys_S]), 0.0, -math.inf))
            start = stop

    def attend(self, query: Tensor, key: Tensor, value: Tensor, **options: Any) -> Tensor:
        """Computes attention over a packed batch, in which each token sees only itself and its own sequence's prefix.

        The inputs are [1, heads, tokens, dim] and the result is [1, tokens, heads, dim]. Of transformers' attention
        `options`, `dropout` and `scaling` are used.
        """
        queries = query.float().split([len(bias_QS) for bias_QS in self.biases], dim=2)
        parts = [
            nn.functional.scaled_dot_product_attention(
                block_query,
                key.index_select(2, keys_S).float(),
                value.index_select(2, keys_S).float(),
                attn_mask=bias_QS,
                dropout_p=options.get("dropout", 0.0),
                scale=options.get("scaling"),
                enable_gqa=True,
            ).transpose(1, 2)
            for block_query, keys_S, bias_QS in zip(queries, self.keys, self.biases, strict=True)
        ]
        return torch.cat(parts, dim=1).to(query.dtype).contiguous()


class Branches(NamedTuple):
    """The unbranched runs of a tree's tokens, in their order, and the keys that each attends to."""

    keys_S: Tensor
    """The indices of each branch's ancestors and own tokens, one branch after the other."""
    query_counts: list[int]
    key_counts: list[int]


def find_branches(ends_N: Tensor, positions: list[int]) -> Branches:
    """Cuts a flattened prefix tree into its unbranched runs."""
    starts = [at for at, position in enumerate(positions) if at == 0 or position != positions[at - 1] + 1]
    runs = list(pairwise([*starts, len(positions)]))
    keys = [_visible(ends_N, start, stop) for start, stop in runs]
    return Branches(torch.cat(keys), [stop - start for start, stop in runs], [len(keys_S) for keys_S in keys])


class TreeBranches(NamedTuple):
    """GPU attention for a batch packed as a prefix tree, in which each token attends only to its own prefix.

    It uses PyTorch's variable-length kernel, which needs half precision and has no dropout.
    """

    keys_S: Tensor
    query_offsets: Tensor
    key_offsets: Tensor
    most_queries: int
    most_keys: int

    @classmethod
    def of(cls, branches: Branches, device: torch.device) -> TreeBranches:
        """Returns the layout of a tree's `branches` on `device`."""
        counts = branches.query_counts, branches.key_counts
        query_offsets, key_offsets = (torch.tensor([0, *accumulate(each)], dtype=torch.int32) for each in counts)
        keys_S, query_offsets, key_offsets = (
            each.to(device, non_blocking=True) for each in (branches.keys_S, query_offsets, key_offsets)
        )
        return cls(keys_S, query_offsets, key_offsets, max(branches.query_counts), max(branches.key_counts))

    def attend(self, query: Tensor, key: Tensor, value: Tensor, **options: Any) -> Tensor:
        """Computes attention over a packed batch, in which each token sees only itself and its own sequence's prefix.

        The inputs are [1, heads, tokens, dim] and the result is [1, tokens, heads, dim].
        """
        from torch.nn.attention.varlen import varlen_attn

        # Unlike indexing, `squeeze` makes no copy in the backward pass.
        query_NHD, key_NHD, value_NHD = (each.squeeze(0).transpose(0, 1) for each in (query, key, value))
        key_SHD, value_SHD = _CopyToBranches.apply(self.keys_S, key_NHD, value_NHD)
        attended_NHD: Any = varlen_attn(
            query_NHD.contiguous(),
            key_SHD,
            value_SHD,
            self.query_offsets,
            self.key_offsets,
            self.most_queries,
            self.most_keys,
            scale=options.get("scaling"),
            window_size=(-1, 0),  # Causal, with the last query aligned to the last key.
            enable_gqa=True,
        )
        return attended_NHD[None]


class _CopyToBranches(torch.autograd.Function):
    """Gives each branch its ancestors' keys and values. A shared token's gradients are added up in float32."""

    @staticmethod
    def forward(ctx: Any, keys_S: Tensor, key_NHD: Tensor, value_NHD: Tensor) -> tuple[Tensor, Tensor]:
        ctx.save_for_backward(keys_S)
        ctx.tokens = len(key_NHD)
        return key_NHD.index_select(0, keys_S), value_NHD.index_select(0, keys_S)

    @staticmethod
    def backward(ctx: Any, *gradients: Tensor) -> tuple[Tensor | None, ...]:
        (keys_S,) = ctx.saved_tensors
        sums = [each.new_zeros(ctx.tokens, *each.shape[1:], dtype=torch.float32) for each in gradients]
        pairs = zip(sums, gradients, strict=True)
        return None, *(total.index_add_(0, keys_S, each.float()).to(each.dtype) for total, each in pairs)


@torch.enable_grad()
def branches_agree(shapes: HeadShapes, dtype: torch.dtype, device: torch.device) -> bool:
    """Returns whether the shared-prefix attention kernel on `device` matches the CPU version on random inputs.

    Both outputs and gradients are compared. `shapes` holds the head count and size of query, key and value.

    PyTorch chooses the kernel by the branches' length, so both short and long ones are tried.
    """
    random = torch.Generator().manual_seed(0)
    for length in (5, 300):
        # A root with two branches.
        positions = [*range(2 * length), *range(length, 2 * length)]
        ends_N = length * torch.tensor([3, 2, 3]).repeat_interleave(length)
        inputs = [torch.randn(1, heads, 3 * length, size, generator=random).to(dtype) for heads, size in shapes]
        expected = _with_gradients(TreeBlocks(ends_N, positions), inputs)
        try:
            layout = TreeBranches.of(find_branches(ends_N, positions), device)
            found = _with_gradients(layout, [each.to(device) for each in inputs])
        except (RuntimeError, ValueError) as error:
            logging.info("variable-length attention is not available: %s", error)
            return False
        if not all((one - other).norm() <= 0.03 * other.norm() for one, other in zip(found, expected, strict=True)):
            return False
    return True


def _with_gradients(layout: TreeBlocks | TreeBranches, inputs: list[Tensor]) -> list[Tensor]:
    inputs = [each.detach().requires_grad_() for each in inputs]
    attended = layout.attend(*inputs)
    gradients = torch.autograd.grad(attended.float().square().sum(), inputs)
    return [each.detach().float().cpu() for each in (attended, *gradients)]
