"""Runs a causal model over many sequences at once, computing each distinct prefix once and no padding.

```
sequences     a b c d         flat sequence   a b c d e f g
              a b c e         position        0 1 2 3 3 2 3
              a b f g         subtree end     7 7 5 4 5 7 7
```

The sequences form a tree whose nodes, in depth-first order, are the tokens of one flat sequence. Only attention needs
to know that (`raft_ray.models.tree_attention`).

This is exact for models whose layers mix tokens by attention alone, which `enable_prefix_trees` checks.

Shapes: N tokens of the flat sequence, H heads, D hidden size.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from raft_ray.maths.sequences import common_prefix_length
from raft_ray.models.architectures import attention_window
from raft_ray.models.head import Pair, last_hidden, response_hidden
from raft_ray.models.load_checks import attend_by
from raft_ray.models.tree_attention import HeadShapes, TreeBlocks, TreeBranches, branches_agree, find_branches

_SUFFIX = "_or_tree"
"""The suffix of `attn_implementation` that marks a model with prefix trees enabled."""


class PrefixTree(NamedTuple):
    """A batch flattened into one sequence that holds shared prefixes once. Ids and positions are [1, N] int64."""

    input_ids: Tensor
    position_ids: Tensor
    ends_N: Tensor
    """For each token, the index after its last descendant."""


def build_tree(pairs: Sequence[Pair]) -> tuple[PrefixTree, list[list[int]]]:
    """Packs (prompt, continuation) token ids into a prefix tree: one sequence that holds shared prefixes once.

    Returns the tree and, for each pair, the indices of the tokens that predict its continuation. A continuation's last
    token predicts nothing and is left out.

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
        shared = common_prefix_length(previous, sequence)
        path = [*path[:shared], *range(len(ids), len(ids) + len(sequence) - shared)]
        ids += sequence[shared:]
        positions += range(shared, len(sequence))
        ends_N[path] = len(ids)
        predicting[index] = path[len(path) - len(pairs[index][1]) :]
        previous = sequence
    return PrefixTree(torch.tensor([ids]), torch.tensor([positions]), ends_N[: len(ids)]), predicting


def merge_trees(trees: Sequence[PrefixTree]) -> tuple[PrefixTree, list[Tensor]]:
    """Merges several prefix trees (token sequences packed so that shared prefixes occur once) into one.

    Returns the merged tree and, for each input tree, the indices of its tokens in the merged one.
    """
    pairs: list[Pair] = []
    for tree in trees:
        path: list[int] = []
        start = 0
        ids, positions = tree.input_ids[0].tolist(), tree.position_ids[0].tolist()
        for leaf in (at for at, end in enumerate(tree.ends_N.tolist()) if end == at + 1):
            path = path[: positions[start]] + ids[start : leaf + 1]
            # Each token from `start` to the leaf predicts one token of this pair's continuation.
            pairs.append((path[: positions[start] + 1], [*path[positions[start] + 1 :], 0]))
            start = leaf + 1
    union, predicting = build_tree(pairs)
    places = torch.tensor([index for indices in predicting for index in indices])
    return union, list(places.split([len(tree.ends_N) for tree in trees]))


def tree_groups(prompts: Sequence[list[int]], lengths: Sequence[int], tokens: int) -> Iterator[list[int]]:
    """Yields batches of row indices with similar prompts, each of at most `tokens` tokens.

    A prompt prefix that rows share is counted once. A longer row forms a batch of its own.

    Args:
        lengths: each row's tokens, including its prompt.

    Example:
        >>> list(tree_groups([[1, 2, 3], [7, 8, 9], [1, 2, 4]], lengths=[4, 4, 4], tokens=6))
        [[0, 2], [1]]
    """
    group: list[int] = []
    size = 0
    for index in sorted(range(len(prompts)), key=prompts.__getitem__):
        size += lengths[index] - (common_prefix_length(prompts[group[-1]], prompts[index]) if group else 0)
        if group and size > tokens:
            yield group
            group, size = [], lengths[index]
        group.append(index)
    if group:
        yield group


def tree_hidden(model: Any, tree: PrefixTree, device: torch.device | None = None) -> Tensor:
    """Runs the model on a batch packed with shared prefixes stored once, and returns the last hidden states.

    The result is [1, N, D] for N packed tokens. `enable_prefix_trees` must have succeeded for the model.
    """
    device = model.get_output_embeddings().weight.device if device is None else device
    ids, position_ids = (each.to(device, non_blocking=True) for each in (tree.input_ids, tree.position_ids))
    return last_hidden(model, ids, **decoder_inputs(position_ids, tree_layout(tree, device)))


def tree_layout(tree: PrefixTree, device: torch.device) -> TreeBlocks | TreeBranches:
    """Returns the layout that computes attention over `tree` on `device`. The tree itself stays on the host."""
    positions = tree.position_ids[0].tolist()
    if device.type == "cpu":
        return TreeBlocks(tree.ends_N, positions)
    return TreeBranches.of(find_branches(tree.ends_N, positions), device)


def decoder_inputs(position_ids: Tensor, layout: TreeBlocks | TreeBranches) -> dict[str, Any]:
    """Returns the arguments, beside the token ids, with which a decoder reads a tree."""
    # transformers passes a mask with four dimensions on unread. For any other it would wait for the GPU, or build an
    # [N, N] mask of its own.
    unused_mask = position_ids.new_ones((1, 1, 1, 1), dtype=torch.bool)
    return {"position_ids": position_ids, "attention_mask": unused_mask, "tree_layout": layout}


def predicting_hidden(model: Any, pairs: Sequence[Pair]) -> Tensor:
    """Returns the hidden states that predict each response token, in one pass, using a prefix tree if possible."""
    if max(len(prompt) + len(response) for prompt, response in pairs) > tree_depth(model):
        return response_hidden(model, pairs)
    tree, predicting = build_tree(pairs)
    return tree_hidden(model, tree)[0, [index for indices in predicting for index in indices]]


def tree_depth(model: Any) -> int:
    """Returns the maximum sequence length for which the model can compute a batch's shared prefixes only once.

    This is its attention window, `sys.maxsize` without a window, or 0 if prefix-tree attention is not enabled.
    """
    if not str(model.config._attn_implementation).endswith(_SUFFIX):
        return 0
    return attention_window(model.config.get_text_config()) or sys.maxsize


def enable_prefix_trees(model: Any, *, on_gpu: bool = False) -> bool:
    """Enables prefix-tree attention if a trial shows that it is exact for this model, and returns whether it did.

    A prefix tree packs a batch into one sequence, so that shared prompt prefixes are computed once.

    Calls without a tree are unaffected.

    Args:
        on_gpu: whether the model will run on a GPU, in which case the GPU's attention kernel is tested too.
    """
    from transformers import AttentionInterface

    before = model.config._attn_implementation
    # Llama 4 scales queries by their index from token 8,192 on, which a short trial does not reach.
    if not before.startswith("sdpa") or getattr(model.config.get_text_config(), "attn_temperature_tuning", False):
        return False
    shapes: set[HeadShapes] = set()
    attend_by(model, before + _SUFFIX, partial(_attend, AttentionInterface()[before], shapes))
    was_training = model.training
    is_exact = tree_depth(model) > 0 and _passes_trial(model.eval())
    model.train(was_training)
    if is_exact and on_gpu:
        is_exact = all(branches_agree(each, model.dtype, torch.device("cuda")) for each in shapes)
    if not is_exact:
        model.set_attn_implementation(before)
    return is_exact


@torch.no_grad()
def _passes_trial(model: Any) -> bool:
    """Returns whether a two-branch prefix tree gives the same hidden states as plain sequences.

    In half precision, rounding could hide a weak recurrent layer from this comparison, so the second branch must also
    stay the same when the first one is replaced.
    """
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
    shapes: set[HeadShapes],
    module: nn.Module,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attention_mask: Tensor | None,
    tree_layout: TreeBlocks | TreeBranches | None = None,
    **options: Any,
) -> Any:
    """Computes attention for transformers, with support for batches that are packed to share their prefixes.

    Without `tree_layout`, it calls the model's usual attention function `plain`. Otherwise the layout computes the
    attention, and the head counts and sizes of query, key and value are added to `shapes`.
    """
    if tree_layout is None:
        return plain(module, query, key, value, attention_mask, **options)
    shapes.add(tuple((each.shape[1], each.shape[3]) for each in (query, key, value)))
    return tree_layout.attend(query, key, value, **options), None
