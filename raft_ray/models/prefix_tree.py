"""Runs a causal model over many sequences at once, computing each distinct prefix once and no padding.

```
sequences     a b c d         flat sequence   a b c d e f g
              a b c e         position        0 1 2 3 3 2 3
              a b f g         subtree end     7 7 5 4 5 7 7
```

The sequences form a tree whose nodes, in depth-first order, are the tokens of one flat sequence. Only attention needs
to know that: token q attends to token k if `k <= q < end[k]`. Queries are taken in blocks, and the keys of a block are
its own tokens and the ancestors of its first one.

This is exact for models whose layers mix tokens by attention alone, which `enable_prefix_trees` checks. It is used on
the CPU, where attention with a mask costs no more than without one.

Shapes: N tokens of the flat sequence, Q queries and S keys of a block, H heads, D hidden size.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Sequence
from functools import partial
from itertools import takewhile
from operator import eq
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from raft_ray.models.architectures import attention_window
from raft_ray.models.head import Pair, last_hidden, response_hidden
from raft_ray.models.load_checks import attend_by

MIN_BLOCK = 128
"""The least number of queries in a block. A block also has at least as many queries as ancestors, so that the keys of
all blocks together grow linearly with N."""
_SUFFIX = "_or_tree"
"""Ends the `attn_implementation` of a model that reads trees."""


class AttentionBlock(NamedTuple):
    """Consecutive tokens of the flat sequence, with the tokens that they may attend to."""

    keys_S: Tensor
    bias_QS: Tensor
    """float32: 0 where a query attends to a key, else -inf."""


class PrefixTree(NamedTuple):
    """The flat sequence of a batch. `input_ids` and `position_ids` are [1, N] int64."""

    input_ids: Tensor
    position_ids: Tensor
    blocks: list[AttentionBlock]


def build_tree(pairs: Sequence[Pair]) -> tuple[PrefixTree, list[list[int]]]:
    """Returns the tree of prompts and their continuations, and for each pair the indices of the tokens that predict its
    continuation. A continuation's last token predicts nothing and is left out.

    Example:
        >>> tree, predicting = build_tree([([1, 2], [3, 4]), ([1, 2], [5, 6, 7])])
        >>> tree.input_ids.tolist(), predicting
        ([[1, 2, 3, 5, 6]], [[1, 2], [1, 3, 4]])
    """
    sequences = [[*prompt, *continuation[:-1]] for prompt, continuation in pairs]
    ids: list[int] = []
    positions: list[int] = []
    ends_N = torch.zeros(sum(map(len, sequences)), dtype=torch.long)
    predicting: list[list[int]] = [[] for _ in pairs]
    previous: list[int] = []
    path: list[int] = []
    # In sorted order, a sequence shares no more with any earlier one than with its predecessor.
    for index in sorted(range(len(pairs)), key=sequences.__getitem__):
        sequence = sequences[index]
        shared = sum(takewhile(bool, map(eq, previous, sequence)))
        path = [*path[:shared], *range(len(ids), len(ids) + len(sequence) - shared)]
        ids += sequence[shared:]
        positions += range(shared, len(sequence))
        ends_N[path] = len(ids)
        predicting[index] = path[len(path) - len(pairs[index][1]) :]
        previous = sequence
    return PrefixTree(torch.tensor([ids]), torch.tensor([positions]), _blocks(ends_N, positions)), predicting


def _blocks(ends_N: Tensor, positions: list[int]) -> list[AttentionBlock]:
    blocks = []
    start = 0
    while start < len(positions):
        stop = min(len(positions), start + max(MIN_BLOCK, positions[start]))
        keys_S = (ends_N[:stop] > start).nonzero()[:, 0]
        queries_Q1 = torch.arange(start, stop)[:, None]
        attends_QS = (keys_S <= queries_Q1) & (queries_Q1 < ends_N[keys_S])
        blocks.append(AttentionBlock(keys_S, torch.where(attends_QS, 0.0, -math.inf)))
        start = stop
    return blocks


def tree_hidden(model: Any, tree: PrefixTree) -> Tensor:
    """Returns the last hidden states, [1, N, D], of a model for which `enable_prefix_trees` has succeeded."""
    # Without a mask, transformers would take the positions for packed sequences and build an [N, N] mask of its own.
    ones = torch.ones_like(tree.input_ids)
    return last_hidden(model, tree.input_ids, position_ids=tree.position_ids, attention_mask=ones, blocks=tree.blocks)


def predicting_hidden(model: Any, pairs: Sequence[Pair]) -> Tensor:
    """Returns what `response_hidden` does for one forward pass, by a tree if the model can read these pairs as one."""
    if max(len(prompt) + len(response) for prompt, response in pairs) > tree_depth(model):
        return response_hidden(model, pairs)
    tree, predicting = build_tree(pairs)
    return tree_hidden(model, tree)[0, [index for indices in predicting for index in indices]]


def tree_depth(model: Any) -> int:
    """Returns the length of the longest sequence that the model can read as part of a tree; 0 if it reads none."""
    if not str(model.config._attn_implementation).endswith(_SUFFIX):
        return 0
    return attention_window(model.config.get_text_config()) or sys.maxsize


def enable_prefix_trees(model: Any) -> bool:
    """Lets a model on the CPU read trees if a trial shows that this is exact, and returns whether it does. Calls
    without a tree are computed as before."""
    from transformers import AttentionInterface

    before = model.config._attn_implementation
    # Llama 4 scales queries by their index from token 8,192 on, which a short trial does not reach.
    if not before.startswith("sdpa") or getattr(model.config.get_text_config(), "attn_temperature_tuning", False):
        return False
    attend_by(model, before + _SUFFIX, partial(_attend, AttentionInterface()[before]))
    was_training = model.training
    is_exact = tree_depth(model) > 0 and _passes_trial(model.eval())
    model.train(was_training)
    if not is_exact:
        model.set_attn_implementation(before)
    return is_exact


@torch.no_grad()
def _passes_trial(model: Any) -> bool:
    """Compares a tree of two branches with plain sequences. In half precision, rounding could hide a weak recurrent
    layer from that, so the second branch must also stay the same when the first one is exchanged."""
    vocabulary = model.config.get_text_config().vocab_size
    shape = (4, max(2, min(8, tree_depth(model) // 2)))
    prompt, first, other, second = torch.randint(vocabulary, shape, generator=torch.Generator().manual_seed(0)).tolist()
    # The first tokens decide the order of the branches.
    first[0] = other[0] = 0
    second[0] = 1
    plain = response_hidden(model, [(prompt, second)]).float()
    try:
        beside_first, beside_other = (
            predicting_hidden(model, [(prompt, second), (prompt, branch)])[: len(second)].float()
            for branch in (first, other)
        )
    except Exception:  # A model's own code may do anything with arguments that it does not expect.
        return False
    scale = plain.norm(dim=-1)
    rounding = 1e-3 if model.dtype is torch.float32 else 0.1
    is_close = (beside_first - plain).norm(dim=-1) <= rounding * scale
    is_independent = (beside_first - beside_other).norm(dim=-1) <= 1e-4 * scale
    return bool(is_close.all() and is_independent.all())


def _attend(
    plain: Callable[..., Any],
    module: nn.Module,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attention_mask: Tensor | None,
    blocks: list[AttentionBlock] | None = None,
    **options: Any,
) -> Any:
    """An attention function of transformers: from [1, H, N, D] each to [1, N, H, D]. Without a tree it calls `plain`.
    It computes in float32, which on a CPU is faster than bfloat16 for short sequences."""
    if blocks is None:
        return plain(module, query, key, value, attention_mask, **options)
    queries = query.float().split([len(block.bias_QS) for block in blocks], dim=2)
    parts = [
        nn.functional.scaled_dot_product_attention(
            block_query,
            key.index_select(2, block.keys_S).float(),
            value.index_select(2, block.keys_S).float(),
            attn_mask=block.bias_QS,
            dropout_p=options.get("dropout", 0.0),
            scale=options.get("scaling"),
            enable_gqa=True,
        ).transpose(1, 2)
        for block_query, block in zip(queries, blocks, strict=True)
    ]
    return torch.cat(parts, dim=1).to(query.dtype).contiguous(), None
