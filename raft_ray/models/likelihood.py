"""Computes the log-likelihood of continuations, and answers multiple-choice questions with it.

The numbers are those of lm-eval's `loglikelihood`: the sum of the log-probabilities of a continuation's tokens after
its context, without an end-of-turn token; a context that is too long loses tokens from its left. It is not lm-eval's
`HFLM`, since that makes the logits of every position, and stage 1's gap needs mean log-likelihoods besides.

Shapes: B rows, L tokens, n = B·L positions, C positions of a chunk, V vocabulary.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import torch

from raft_ray.models.head import Head, Pair, last_hidden, micro_batches, pad_right
from raft_ray.models.prefix_tree import build_tree, tree_depth, tree_groups, tree_hidden

if TYPE_CHECKING:
    from transformers import PreTrainedModel

_Pass = tuple[torch.Tensor, dict[int, list[int]]]
"""A forward pass's hidden states [n, D], and by each pair's index the positions that predict its continuation."""


@dataclass(frozen=True)
class Choices:
    """A tokenized multiple-choice question."""

    context: list[int]
    """Token ids before the choice."""
    continuations: list[list[int]]
    """Token ids of each choice, at least one."""
    characters: list[int]
    """Length of each choice's text, by which lm-eval's `acc_norm` divides."""


@dataclass(frozen=True)
class Chosen:
    """A model's result on one multiple-choice question. Ties go to the first choice."""

    logprobs: list[float]
    """Log-likelihood of each choice, nats."""
    by_sum: int
    """The most likely choice (lm-eval's `acc`)."""
    by_length: int
    """The most likely choice per character (lm-eval's `acc_norm`)."""
    shortened: bool = False
    """Whether the context was truncated from the left."""


def choose(model: PreTrainedModel, questions: Sequence[Choices], *, limit: int, tokens: int = 4096) -> list[Chosen]:
    """Returns the model's most likely choice for each question, in order.

    Args:
        limit: the model's context length. Longer contexts are truncated from the left.
        tokens: the maximum tokens per forward pass, including padding.
    """
    pairs = [(cut(question.context, ids, limit), ids) for question in questions for ids in question.continuations]
    found = iter(log_likelihoods(model, pairs, tokens=tokens))
    chosen = []
    for question in questions:
        logprobs = [next(found) for _ in question.continuations]
        by_length = [value / length for value, length in zip(logprobs, question.characters, strict=True)]
        shortened = len(question.context) + max(map(len, question.continuations)) > limit + 1
        chosen.append(Chosen(logprobs, logprobs.index(max(logprobs)), by_length.index(max(by_length)), shortened))
    return chosen


@torch.inference_mode()
def log_likelihoods(
    model: PreTrainedModel,
    pairs: Sequence[Pair],
    *,
    tokens: int = 4096,
    chunk_size: int = 256,
    head: Head | None = None,
) -> list[float]:
    """Returns log p(continuation | context), in nats, for each pair.

    Args:
        pairs: the token ids of context and continuation. Each has at least one token.
        tokens: the maximum tokens per forward pass, including padding. Only one pass's hidden states are kept.
        chunk_size: the number of positions whose logits are computed at once.
        head: the model's head, if the caller has already built it.
    """
    head = head or Head.of(model).in_float32()
    totals, device = torch.zeros(len(pairs), dtype=torch.float64), head.weight.device
    is_tree = all(len(context) + len(continuation) <= tree_depth(model) for context, continuation in pairs)
    for hidden_nD, predicting in (_tree_passes if is_tree else _padded_passes)(model, pairs, tokens, device):
        wanted = [  # (position, target token, index of the pair)
            (position, token, place)
            for place, positions in predicting.items()
            for position, token in zip(positions, pairs[place][1], strict=True)
        ]
        # Positions of a group lie side by side, so one that several pairs share is rarely computed twice.
        for part in range(0, len(wanted), chunk_size):
            positions, targets, owners = torch.tensor(wanted[part : part + chunk_size]).unbind(1)
            distinct, inverse = positions.unique(return_inverse=True)
            logprobs_CV = head.logits(hidden_nD[distinct.to(device)]).log_softmax(-1)
            values = logprobs_CV[inverse.to(device), targets.to(device)]
            totals.index_add_(0, owners, values.double().cpu())
    return totals.tolist()


def _tree_passes(model: PreTrainedModel, pairs: Sequence[Pair], tokens: int, device: torch.device) -> Iterator[_Pass]:
    """Reads the pairs as prefix trees, so that a chat template's opening or solved examples are read once a pass."""
    lengths = [len(context) + len(continuation) for context, continuation in pairs]
    for group in tree_groups([context for context, _ in pairs], lengths, tokens):
        tree, predicting = build_tree([pairs[place] for place in group])
        yield tree_hidden(model, tree, device)[0], dict(zip(group, predicting, strict=True))


def _padded_passes(model: PreTrainedModel, pairs: Sequence[Pair], tokens: int, device: torch.device) -> Iterator[_Pass]:
    # The last token is only predicted, never read: pairs that differ in it alone have the same hidden states.
    groups: defaultdict[tuple[int, ...], list[int]] = defaultdict(list)
    for place, (context, continuation) in enumerate(pairs):
        groups[(*context, *continuation[:-1])].append(place)
    keys = list(groups)
    for batch in micro_batches([len(ids) for ids in keys], tokens):
        ids_BL = pad_right([keys[group] for group in batch])
        predicting: dict[int, list[int]] = {}
        for row, group in enumerate(batch):
            end = row * ids_BL.shape[1] + len(keys[group])
            predicting |= {place: list(range(end - len(pairs[place][1]), end)) for place in groups[keys[group]]}
        yield last_hidden(model, ids_BL.to(device)).flatten(0, 1), predicting


def mean_log_likelihoods(model: PreTrainedModel, pairs: Sequence[Pair], **options: Any) -> list[float]:
    """Returns each continuation's mean log-likelihood per token. `options` are passed to `log_likelihoods`."""
    totals = log_likelihoods(model, pairs, **options)
    return [total / len(continuation) for total, (_, continuation) in zip(totals, pairs, strict=True)]


def cut(context: list[int], continuation: list[int], limit: int) -> list[int]:
    """Truncates `context` from the left so that it fits into `limit` tokens together with `continuation`.

    The last token is only predicted and does not count. Raises `ValueError` if no context would remain.
    """
    room = limit + 1 - len(continuation)
    if room < 1:
        raise ValueError(f"a continuation of {len(continuation)} tokens leaves no context within {limit} tokens")
    return context[-room:]
