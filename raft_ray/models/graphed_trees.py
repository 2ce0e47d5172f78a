"""Replays the decoder's forward and backward pass over a short prefix tree as CUDA graphs.

The GPU computes a pass over a few hundred tokens several times faster than the host can launch its kernels. A graph
launches them all at once, but has fixed shapes, so each tree is padded:

```
tokens     | the tree's branches | spare branches ... |      the spare ones share the padding evenly
keys       | their keys          | spare keys ...     |      so the kernel writes every row of its outputs
```

No real token attends to a spare branch, and no loss reads one, so the padding changes neither outputs nor gradients.
"""

import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import accumulate
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.func import functional_call

from raft_ray.errors import first_line
from raft_ray.models.head import decoder_of
from raft_ray.models.prefix_tree import PrefixTree, decoder_inputs
from raft_ray.models.tree_attention import Branches, TreeBranches, find_branches

MAX_TOKENS = 4096
"""The GPU takes longer for a larger tree than the host does to launch its kernels."""
MAX_GRAPHS = 3
"""Each pair of graphs takes about a second to capture, and keeps the memory of its passes."""
TOLERANCE = 0.15
"""The largest relative difference from the eager pass. Other shapes get other kernels, whose rounding in bfloat16 can
change the gradient of a deep model by 7%."""


class TreeShape(NamedTuple):
    """The fixed sizes of a padded tree."""

    tokens: int
    keys: int
    branches: int
    longest: int
    """The most keys of a branch, and so the most tokens too."""

    @classmethod
    def around(cls, branches: Branches) -> TreeShape:
        """Returns a shape that holds this tree, and others of about its size."""
        longest = _round_up(1.5 * max(branches.key_counts), 128)
        keys = 1.5 * len(branches.keys_S) + sum(branches.query_counts)
        count = _round_up(1.25 * len(branches.key_counts) + keys / longest + 4, 8)
        tokens = _round_up(1.1 * sum(branches.query_counts) + count, 128)
        return cls(tokens, _round_up(keys + count + 128, 128), count, longest)

    def holds(self, branches: Branches) -> bool:
        """Returns whether the tree leaves spare branches, each with a token and at least as many keys as tokens."""
        spare = self.branches - len(branches.key_counts)
        tokens, keys = self.tokens - sum(branches.query_counts), self.keys - len(branches.keys_S)
        return (
            max(branches.key_counts, default=0) <= self.longest and 0 < spare <= tokens <= keys <= spare * self.longest
        )


def _round_up(value: float, step: int) -> int:
    return step * math.ceil(value / step)


def padded_inputs(tree: PrefixTree, branches: Branches, shape: TreeShape) -> list[Tensor]:
    """Returns the ids, positions, key indices, query offsets and key offsets of a tree that `shape` holds."""
    spare = shape.branches - len(branches.key_counts)

    def offsets(counts: list[int], total: int) -> Tensor:
        share, rest = divmod(total - sum(counts), spare)
        padding = [share + (index < rest) for index in range(spare)]
        return torch.tensor([0, *accumulate(counts + padding)], dtype=torch.int32)

    missing = shape.tokens - tree.input_ids.numel()
    ids, positions = (torch.nn.functional.pad(each, (0, missing)) for each in (tree.input_ids, tree.position_ids))
    # Spare keys are spread over all tokens, since many additions to one row of a gradient wait for each other.
    keys_S = torch.cat([branches.keys_S, torch.arange(shape.keys - len(branches.keys_S)) % shape.tokens])
    return [
        ids,
        positions,
        keys_S,
        offsets(branches.query_counts, shape.tokens),
        offsets(branches.key_counts, shape.keys),
    ]


class _Graph(NamedTuple):
    shape: TreeShape
    replay: Callable[..., Tensor]


class GraphedTrees:
    """Captures graphs for the sizes of tree that a training meets, and compares each with the eager pass.

    The model's weights must keep their addresses, and its layers must not be checkpointed when a graph is captured. A
    replay overwrites the activations of the one before, so a step may use one only for its single micro-batch.

    Args:
        notify: receives the reason if graphs cannot be used. All later trees then run eagerly.
    """

    def __init__(self, model: Any, device: torch.device, notify: Callable[[str], None]) -> None:
        self._decoder, self._device, self._notify = decoder_of(model), device, notify
        self._trained = {name: each for name, each in self._decoder.named_parameters() if each.requires_grad}
        self._graphs: list[_Graph] = []
        self._is_on = bool(self._trained)
        self.gradient_bytes = sum(each.nbytes for each in self._trained.values())
        """The size of the gradients that each pair of graphs keeps."""
        self.reserved = 0
        """The bytes that all graphs keep for themselves."""

    def reader(self, tree: PrefixTree, *, max_new_tokens: float) -> Callable[[], Tensor] | None:
        """Returns a function that computes the tree's last hidden states by a graph, or None to run it eagerly.

        Args:
            max_new_tokens: the largest size for which memory has room if a new graph is needed.
        """
        tokens = tree.input_ids.numel()
        if not self._is_on or tokens > MAX_TOKENS:
            return None
        branches = find_branches(tree.ends_N, tree.position_ids[0].tolist())
        fitting = sorted((each for each in self._graphs if each.shape.holds(branches)), key=lambda each: each.shape)
        shape = TreeShape.around(branches)
        is_wanted = not fitting or fitting[0].shape.tokens > 2 * shape.tokens
        if is_wanted and len(self._graphs) < MAX_GRAPHS and shape.tokens <= max_new_tokens and shape.holds(branches):
            fitting = self._capture(tree, branches, shape)
        if not fitting:
            return None
        inputs = self._on_device(padded_inputs(tree, branches, fitting[0].shape))
        return partial(fitting[0].replay, *inputs, *self._trained.values())

    def turn_off(self) -> None:
        """Frees the graphs. All later trees run eagerly."""
        self._graphs, self._is_on, self.reserved = [], False, 0

    def _capture(self, tree: PrefixTree, branches: Branches, shape: TreeShape) -> list[_Graph]:
        """Returns a new graph that has reproduced the eager pass over `tree`, or none after a failure."""
        forward = partial(self._forward, shape.longest)
        inputs = self._on_device(padded_inputs(tree, branches, shape))
        layout = TreeBranches.of(branches, self._device)
        unpadded = [*self._on_device([tree.input_ids, tree.position_ids]), *layout[:3]]
        tokens = tree.input_ids.numel()
        try:
            # A failed capture leaves CUDA unusable, so a model that reads values on the host is found out before.
            with _refusing_waits(self._device):
                expected = self._with_gradients(forward, unpadded, tokens)
            # Other inputs than those of the comparison show whether the graph has baked any of them in.
            other = [inputs[0].flip(-1), inputs[1].flip(-1), inputs[2].flip(-1), *map(torch.clone, inputs[3:])]
            torch.cuda.empty_cache()
            reserved = torch.cuda.memory_reserved(self._device)
            replay: Any = torch.cuda.make_graphed_callables(
                forward, (*other, *self._leaves()), num_warmup_iters=1, allow_unused_input=True
            )
            self.reserved += torch.cuda.memory_reserved(self._device) - reserved
            differences = list(map(_difference, self._with_gradients(replay, inputs, tokens), expected, strict=True))
            logging.info("CUDA graphs of %s differ from the eager pass by %s", shape, differences)
            if all(each <= TOLERANCE for each in differences):
                self._graphs.append(_Graph(shape, replay))
                return self._graphs[-1:]
            reason = f"their results differ from those of the eager pass by {max(differences):.2g}"
        except torch.OutOfMemoryError:
            reason = "the GPU has no room for them"
        except RuntimeError as error:
            logging.exception("no CUDA graph was captured")
            reason = f"the model's pass cannot be captured ({first_line(error)})"
        self.turn_off()
        self._notify(f"short steps are not replayed as CUDA graphs, since {reason}")
        return []

    def _forward(self, longest: int, ids: Tensor, positions: Tensor, *more: Tensor) -> Tensor:
        keys_S, query_offsets, key_offsets, *weights = more
        layout = TreeBranches(keys_S, query_offsets, key_offsets, longest, longest)
        given = {"input_ids": ids, "use_cache": False, **decoder_inputs(positions, layout)}
        output = functional_call(self._decoder, dict(zip(self._trained, weights, strict=True)), kwargs=given)
        hidden: Tensor = output.last_hidden_state
        return hidden

    def _leaves(self) -> list[Tensor]:
        """Returns tensors on the trained weights' memory, whose gradients do not reach the optimizer's hooks."""
        return [each.detach().requires_grad_() for each in self._trained.values()]

    def _with_gradients(self, forward: Callable[..., Tensor], inputs: list[Tensor], tokens: int) -> list[list[Tensor]]:
        """Returns the hidden states of the real tokens, and the weights' gradients of a sum over them."""
        leaves = self._leaves()
        hidden = forward(*inputs, *leaves)[:, :tokens]
        loss = (hidden.float() * torch.arange(hidden.shape[-1], device=self._device).cos()).sum()
        return [[hidden.detach()], list(torch.autograd.grad(loss, leaves, materialize_grads=True))]

    def _on_device(self, tensors: Sequence[Tensor]) -> list[Tensor]:
        return [each.to(self._device, non_blocking=True) for each in tensors]


def _difference(found: Sequence[Tensor], expected: Sequence[Tensor]) -> float:
    """Returns the distance between two lists of tensors, relative to the norm of the second."""
    pairs = zip(found, expected, strict=True)
    norms = torch.stack([torch.stack([each.norm(dtype=torch.float32) for each in (a - b, b)]) for a, b in pairs])
    distance, size = norms.norm(dim=0).tolist()
    return float(distance / max(size, 1e-30))


@contextmanager
def _refusing_waits(device: torch.device) -> Iterator[None]:
    """Makes every operation in the block raise `RuntimeError` if the host would wait for the GPU."""
    if device.type != "cuda":
        yield
        return
    before = torch.cuda.get_sync_debug_mode()
    torch.cuda.set_sync_debug_mode("error")
    try:
        yield
    finally:
        torch.cuda.set_sync_debug_mode(before)
