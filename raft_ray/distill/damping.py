"""Finds the input directions in which a layer can learn the table without disturbing other text (`distill.damping`).

An update ΔW changes a layer's output by ΔW x. Training is restricted to ΔW = B S, where B is trained and S is fixed:

    C = E[x xᵀ]                       over the tokens of rehearsed text
    P = (C / c + I)⁻¹                 shrinks the directions that this text uses; c is about C's median eigenvalue
    S = Vᵀ P                          V: the principal directions of P x over the table's tokens

MEMIT weighs its edits by C⁻¹ in a similar way. S has few rows, so B S is a LoRA adapter
(`raft_ray.models.damped_adapter`). P is applied by a Cholesky solve, and C is not formed if a layer is wider than the
number of tokens.

Shapes: N tokens, I inputs of a layer, R rank, M principal directions.
"""

import math
import random
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from itertools import accumulate, chain
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from raft_ray.distill.teacher import forward_passes
from raft_ray.errors import ModelError
from raft_ray.maths.sequences import common_prefix_length
from raft_ray.models.devices import free_bytes
from raft_ray.models.head import Pair
from raft_ray.models.prefix_tree import PrefixTree, build_tree, predicting_hidden, tree_depth, tree_hidden
from raft_ray.models.prompts import EncodedRow, EncodedRows
from raft_ray.system.timeline import note, timed

SAMPLE_TOKENS = 12288
"""About the most tokens that are read of the rehearsed text."""
STRESSED_TOKENS = 6144
"""About the most tokens that are read of the stressed rows."""
MIN_TAUGHT_TOKENS = 6144
TOKENS_PER_DIRECTION = 12
READ_PER_RECORDED = 8
"""Up to this many times the recorded tokens of the table are read. Those that are recorded are drawn from all."""
QUESTION_TOKENS = 16
KEPT_TOKENS = 2 * SAMPLE_TOKENS + STRESSED_TOKENS
"""About the most tokens that are recorded beside the table's, with prefixes that are read again."""
PASS_TOKENS = 512
"""The tokens of a prefix tree. Each tree reads the chat template's opening again, which gives it its weight in C."""
JOINED_TOKENS = 8192
"""The tokens of a forward pass on a GPU, which reads several trees side by side. A CPU reads one at a time."""
MAX_BYTES = 2**32
"""The host memory that recorded inputs may always take. If they need more, the model is read per group of layers.
A GPU keeps the recorded inputs itself if it has at least this much room."""
EXACT_SIZE = 2560
"""The size of the largest eigendecomposition. Beyond it, subspace iteration finds the table's directions sooner."""
POWER_STEPS = 3
"""The steps of that iteration."""
GAIN = 28.0
"""Scales S, so that the learning rate of full fine-tuning suits a damped update too."""
WHITENING = 0.25
"""Each of the table's directions is divided by this power of its variance, so that single rows are learned as early as
what all rows share."""
STRESSED_SHARE = 0.4
"""The share of C that the stressed rows get, which are those that the rehearsed text repeats."""
MAX_STRESS = 12
"""A token of a stressed row counts at most this many times."""
MAX_LENGTH = 30
"""An input is shortened to this multiple of the median length. An attention sink's can be thousands of times longer,
and its rounding errors in float32 would exceed the small eigenvalues. Its direction is still damped almost wholly."""


class SharedPass(NamedTuple):
    """A forward pass over rehearsed text that serves another purpose too, such as the teacher's targets."""

    pairs: list[Pair]
    run: Callable[[], object]
    """Reads `pairs` as one prefix tree, or does nothing if its result is known."""


def sample_pairs(table: Mapping[int, EncodedRow], indices: Sequence[int], limit: int = SAMPLE_TOKENS) -> list[Pair]:
    """Returns the prompt and answer token ids of a reproducible random sample of the rows at `indices`.

    Rows are added until they reach `limit` tokens. A prefix shared with the previous prompt is not counted.
    """
    pairs: list[Pair] = []
    tokens = 0
    for index in random.Random(0).sample(indices, min(len(indices), limit)):
        row = table[index]
        # The last token of a pair is not read, so a row that has no answer yet gets a dummy.
        answer = list(row.response or row.answer or [0])
        tokens += len(row.prompt) + len(answer) - (common_prefix_length(pairs[-1][0], row.prompt) if pairs else 0)
        pairs.append((row.prompt, answer))
        if tokens >= limit:
            break
    return pairs


def taught_tokens(rank: int) -> int:
    """Returns about the most tokens that are recorded of the table, from which `rank` directions are estimated.

    Example:
        >>> taught_tokens(512), taught_tokens(1024)
        (6144, 12288)
    """
    return min(max(MIN_TAUGHT_TOKENS, TOKENS_PER_DIRECTION * rank), 2 * SAMPLE_TOKENS)


def tokens_to_read(table: EncodedRows, rank: int) -> int:
    """Returns how many tokens of the taught examples are read: enough to meet each distinct answer about twice."""
    recorded = taught_tokens(rank)
    most = READ_PER_RECORDED * recorded
    answers = {tuple(answer) for _, answer in sample_pairs(table, table.indices(), most)}
    return min(most, recorded + 2 * sum(len(answer) + QUESTION_TOKENS for answer in answers))


def sample_groups(groups: Sequence[list[EncodedRow]], limit: int = SAMPLE_TOKENS) -> list[list[EncodedRow]]:
    """Returns a reproducible random sample of `groups` of rows with stored responses, of about `limit` tokens."""
    chosen = []
    for group in random.Random(0).sample(groups, len(groups)):
        chosen.append(group)
        limit -= _tree_tokens([(row.prompt, list(row.response)) for row in group])
        if limit <= 0:
            break
    return chosen


def _tree_tokens(pairs: Sequence[Pair]) -> int:
    return len(build_tree(pairs)[0].ends_N)


def split_repeated(table: Mapping[int, EncodedRow], indices: Sequence[int]) -> tuple[list[int], list[int]]:
    """Returns those `indices` whose row occurs once among them, and one index for each row that is repeated."""
    rows = (table[index] for index in indices)
    keys = [(*row.prompt, *row.answer, *row.response) for row in rows]
    counts = Counter(keys)
    distinct = dict(zip(keys, indices, strict=True))
    once = [index for key, index in distinct.items() if counts[key] == 1]
    repeated = [index for key, index in distinct.items() if counts[key] > 1]
    return (once, repeated) if once else (repeated, [])


def damped_basis(kept_NI: Tensor, taught_NI: Tensor, rank: int) -> Tensor:
    """Returns the input directions in which a linear layer can learn new data while changing little on other text.

    `kept_NI` holds the layer's inputs, [tokens, features], on the text to preserve, and `taught_NI` on the training
    data. The result S is [rank, features] float32. Weight updates are restricted to B S, where only B is trained.
    """
    damp = _damping_of(_without_sinks(kept_NI))
    variance_R, directions_RI = (each[:rank] for each in _principal(damp(taught_NI), rank))
    basis_RI = damp(directions_RI) * (variance_R.mean() / variance_R).pow(WHITENING).clamp(max=2)[:, None]
    # Adam treats all coordinates alike, so a random rotation gives each of them the same mixture of directions.
    return GAIN * _rotation(rank, len(basis_RI), basis_RI.device) @ basis_RI


@lru_cache(maxsize=1)
def _rotation(rank: int, directions: int, device: torch.device) -> Tensor:
    """Returns a reproducible random matrix with orthonormal columns, [rank, directions]. Most layers share one."""
    noise = torch.randn(rank, directions, generator=torch.Generator().manual_seed(0))
    rotation: Tensor = torch.linalg.qr(noise.to(device)).Q
    return rotation


def _damping_of(kept_NI: Tensor) -> Callable[[Tensor], Tensor]:
    """Returns a function that multiplies row vectors by P."""
    if not len(kept_NI):
        return lambda vectors_NI: vectors_NI
    is_wide = kept_NI.shape[1] > len(kept_NI)
    gram = _lower_gram(kept_NI.T if is_wide else kept_NI)
    # An eigendecomposition would take minutes for each layer of a large model. On layers of SmolLM2 and Granite, the
    # median pivot of a Cholesky factorisation is within 15% of the median eigenvalue.
    factor, floor = _cholesky(gram, 1e-3 * float(kept_NI.square().sum(1).median()))
    pivots = factor.diagonal().square()
    del factor
    factor, typical = _cholesky(gram, float(pivots[pivots >= min(5 * floor, float(pivots.max()))].median()))

    def damp(vectors_NI: Tensor) -> Tensor:
        if is_wide:
            return vectors_NI - torch.cholesky_solve(kept_NI @ vectors_NI.T, factor).T @ kept_NI
        return typical * torch.cholesky_solve(vectors_NI.T, factor).T

    return damp


def _cholesky(gram: Tensor, shift: float) -> tuple[Tensor, float]:
    """Returns the Cholesky factor of `gram + shift · I`, and the shift, which grows if rounding errors exceed it."""
    diagonal = gram.diagonal().clone()
    for tried in (max(shift, 1e-20) * 10**power for power in range(8)):
        gram.diagonal().add_(tried)
        factor, failed = torch.linalg.cholesky_ex(gram)
        gram.diagonal().copy_(diagonal)
        if not failed:
            return factor, tried
    raise ModelError("distill.damping: the model's activations are not finite; set another model.dtype")


def _without_sinks(inputs_NI: Tensor) -> Tensor:
    """Shortens each input vector to at most `MAX_LENGTH` times the median length."""
    lengths_N1: Tensor = inputs_NI.norm(dim=1, keepdim=True)
    return inputs_NI * (MAX_LENGTH * lengths_N1.median() / lengths_N1).nan_to_num(1.0).clamp(max=1)


def _principal(inputs_NI: Tensor, wanted: int = sys.maxsize) -> tuple[Tensor, Tensor]:
    """Finds the principal directions of X, a matrix of N input vectors of width I.

    Returns the M eigenvalues of XᵀX that exceed rounding error, [M] in falling order, and their eigenvectors, [M, I].
    If X is large, only about the first `wanted` are found.
    """
    inputs_NI, dtype = _without_sinks(inputs_NI), inputs_NI.dtype
    noise = 1e-4 * inputs_NI.square().sum(1).median()
    if min(inputs_NI.shape) > max(EXACT_SIZE, 2 * wanted):
        # In float32, the Gram matrix would lose the small directions beside a dominant one.
        inputs_NI = _sketch(inputs_NI, wanted + wanted // 4).double()
    is_wide = inputs_NI.shape[1] > len(inputs_NI)
    values, vectors = torch.linalg.eigh(_lower_gram(inputs_NI.T if is_wide else inputs_NI))
    counts = values > noise
    values, vectors = values[counts].flip(0), vectors.T[counts].flip(0)
    return values.to(dtype), (torch.nn.functional.normalize(vectors @ inputs_NI) if is_wide else vectors).to(dtype)


def _sketch(inputs_NI: Tensor, rows: int) -> Tensor:
    """Returns a matrix of `rows` rows whose leading principal directions and their eigenvalues are about those of X.

    This is the subspace iteration of `torch.svd_lowrank` (Halko et al., arXiv 0909.4061), with about half of its QR
    factorisations and without its final SVD. Neither makes good use of a GPU.
    """
    generator = torch.Generator(inputs_NI.device).manual_seed(0)
    basis_IM = inputs_NI.new_empty(inputs_NI.shape[1], rows).normal_(generator=generator)
    for _ in range(POWER_STEPS):
        basis_IM = torch.linalg.qr(inputs_NI.T @ (inputs_NI @ basis_IM)).Q
    sketch_MI: Tensor = torch.linalg.qr(inputs_NI @ basis_IM).Q.T @ inputs_NI
    return sketch_MI


def _lower_gram(inputs_NI: Tensor, block: int = 256) -> Tensor:
    """Returns XᵀX without the blocks above the diagonal, which PyTorch's factorisations do not read."""
    width = inputs_NI.shape[1]
    gram_II = inputs_NI.new_zeros(width, width)
    for start in range(0, width, block):
        gram_II[start:, start : start + block] = inputs_NI[:, start:].T @ inputs_NI[:, start : start + block]
    return gram_II


@torch.no_grad()
def damped_bases(
    model: Any,
    layers: Sequence[str],
    kept: Sequence[Pair],
    taught: Sequence[Pair],
    rank: int,
    progress: Callable[[float], None] = lambda share: None,
    stressed: Sequence[Pair] = (),
    shared: Sequence[SharedPass] = (),
    room: int = 0,
    workspace: int = 0,
) -> Iterator[tuple[str, np.ndarray]]:
    """Yields the name of each of the original model's `layers`, and the input directions that its updates may use.

    The directions, [rank, features] float16, let the layer learn the (prompt, answer) pairs in `taught` while its
    outputs on those in `kept` change little.

    Args:
        progress: is called with the share of the work that is done.
        stressed: further pairs to keep, whose tokens count more than those of `kept`.
        shared: further pairs to keep, in the passes in which they are read. The model must read prefix trees.
        room: the bytes of host memory that recorded inputs may take, if that is more than `MAX_BYTES`.
        workspace: the bytes that computing one layer's basis takes. A GPU has the rest for passes and their inputs.
    """
    widest = max(model.get_submodule(name).in_features for name in layers)
    own = [_own_passes(model, pairs) for pairs in (kept, taught, stressed)]
    passes = [[*shared, *own[0]], *own[1:]]
    read = [sum(_tree_tokens(each.pairs) for each in kind) for kind in passes]
    shares = 1.0, min(1.0, taught_tokens(rank) / max(1, read[1])), 1.0
    tokens = sum(min(round(count * share), 2 * SAMPLE_TOKENS) for count, share in zip(read, shares, strict=True))
    # The other half is for the forward passes, and for other programs.
    device_room = (min(free_bytes(model.get_submodule(name).weight.device) for name in layers) - workspace) // 2
    on_device = device_room >= MAX_BYTES
    if on_device:
        room = device_room
        own = [_joined(model, each, share) for each, share in zip(own, shares, strict=True)]
        passes = [[*shared, *own[0]], *own[1:]]
    together = max(1, max(MAX_BYTES, room) // (tokens * widest * model.dtype.itemsize))
    all_pairs = sum(len(each.pairs) for each in chain(*passes))
    done = 0.0

    def advance(share: float) -> None:
        nonlocal done
        done += share
        progress(done)

    for start in range(0, len(layers), together):
        names = layers[start : start + together]
        # Reading the pairs and decomposing the inputs each count as half of the work.
        read_pair = partial(advance, len(names) / (2 * len(layers) * all_pairs))
        with timed(f"reads {sum(read)} tokens for {len(names)} layers in {sum(map(len, passes))} passes"):
            recorded = [
                _layer_inputs(model, names, each, read_pair, share, on_device=on_device)
                for each, share in zip(passes, shares, strict=True)
            ]
        begun = time.perf_counter()
        for name in names:
            device = model.get_submodule(name).weight.device
            kept_NI, taught_NI, stressed_NI = (torch.cat(each.pop(name)).to(device, torch.float32) for each in recorded)
            stress = STRESSED_SHARE / (1 - STRESSED_SHARE) * len(kept_NI) / max(1, len(stressed_NI))
            kept_NI = torch.cat([kept_NI, min(max(stress, 1), MAX_STRESS) ** 0.5 * stressed_NI])
            yield name, damped_basis(kept_NI, taught_NI, rank).half().cpu().numpy()
            advance(1 / (2 * len(layers)))
        note(f"computes the bases of {len(names)} layers", time.perf_counter() - begun)


def _own_passes(model: Any, pairs: Sequence[Pair]) -> list[SharedPass]:
    """Cuts `pairs` into passes that serve nothing else."""
    depth = tree_depth(model)
    as_trees = all(len(prompt) + len(answer) <= depth for prompt, answer in pairs)
    # Without a tree each row is read alone, since padding would be recorded too.
    budget = PASS_TOKENS + min((len(prompt) for prompt, _ in pairs), default=0) if as_trees else 1
    groups = forward_passes(pairs, budget, depth)
    return [SharedPass([pairs[index] for index in group], lambda: None) for group in groups]


def _joined(model: Any, passes: list[SharedPass], share: float) -> list[SharedPass]:
    """Joins passes of `_own_passes` into a few large ones, in which every token has the same inputs as before.

    Passes are left out once their recorded `share` has reached the limit of `_layer_inputs`.
    """
    if any(len(prompt) + len(answer) > tree_depth(model) for each in passes for prompt, answer in each.pairs):
        return passes
    groups: list[list[tuple[list[Pair], PrefixTree]]] = []
    size = read = 0
    for pairs, _ in passes:
        if share * read >= 2 * SAMPLE_TOKENS:
            break
        tree = build_tree(pairs)[0]
        if not groups or size + len(tree.ends_N) > JOINED_TOKENS:
            groups.append([])
            size = 0
        groups[-1].append((pairs, tree))
        size += len(tree.ends_N)
        read += len(tree.ends_N)
    return [
        SharedPass(
            [pair for pairs, _ in group for pair in pairs],
            partial(tree_hidden, model, _side_by_side([tree for _, tree in group])),
        )
        for group in groups
    ]


def _side_by_side(trees: Sequence[PrefixTree]) -> PrefixTree:
    """Returns one flat sequence of `trees`, which share no prefix and do not attend to each other."""
    starts = accumulate((len(tree.ends_N) for tree in trees[:-1]), initial=0)
    return PrefixTree(
        torch.cat([tree.input_ids for tree in trees], dim=1),
        torch.cat([tree.position_ids for tree in trees], dim=1),
        torch.cat([tree.ends_N + start for tree, start in zip(trees, starts, strict=True)]),
    )


def _layer_inputs(
    model: Any,
    names: Sequence[str],
    passes: Sequence[SharedPass],
    read_pair: Callable[[], None],
    share: float = 1.0,
    *,
    on_device: bool = False,
) -> dict[str, list[Tensor]]:
    """Returns the inputs of the named layers for a reproducible random `share` of each pass's tokens.

    They are in host memory, or with `on_device` on each layer's device.
    """
    inputs = {}
    for name in names:
        layer = model.get_submodule(name)
        device = layer.weight.device if on_device else "cpu"
        inputs[name] = [torch.empty(0, layer.in_features, dtype=model.dtype, device=device)]

    def record(name: str, layer: Any, arguments: tuple[Tensor, ...]) -> None:
        inputs_NI = arguments[0].reshape(-1, layer.in_features)
        if share < 1:
            drawn = random.Random(len(inputs[name])).sample(range(len(inputs_NI)), math.ceil(share * len(inputs_NI)))
            inputs_NI = inputs_NI[drawn]
        inputs[name].append(inputs_NI.to(inputs[name][0].device))

    hooks = [model.get_submodule(name).register_forward_pre_hook(partial(record, name)) for name in names]
    try:
        for pairs, run in passes:
            before = len(inputs[names[0]])
            run()
            if len(inputs[names[0]]) == before:
                predicting_hidden(model, pairs)
            for _ in pairs:
                read_pair()
            if sum(map(len, inputs[names[0]])) >= 2 * SAMPLE_TOKENS:
                break
    finally:
        for hook in hooks:
            hook.remove()
    return inputs
