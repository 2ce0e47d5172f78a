"""Measures the cross-entropy of gold answers to held-out questions. It needs no generation, and suits every task."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from raft_ray.data import Row

if TYPE_CHECKING:
    from torch import Tensor

    from raft_ray.models.chat import Chat
    from raft_ray.models.head import Head, Pair

CHUNK_TOKENS = 256
"""The number of positions whose logits are computed at once."""


def answer_pairs(rows: Iterable[Row], chat: Chat, context: int) -> list[Pair]:
    """Returns the token ids of each row's prompt and gold answer, as far as they fit into `context` tokens."""
    pairs = ((chat.prompt(row.messages), chat.turn(row.messages, row.answer)) for row in rows)
    return [(prompt, answer[: context - len(prompt)]) for prompt, answer in pairs if len(prompt) < context]


def mean_answer_loss(head: Head, hidden_nD: Tensor, pairs: Sequence[Pair]) -> float:
    """Returns the cross-entropy in nats per token, averaged over each answer and then over the answers.

    Args:
        hidden_nD: the hidden states that predict the n answer tokens of `pairs`, as `response_hidden` returns them.
    """
    import torch

    targets_n = torch.tensor([token for _, answer in pairs for token in answer], device=hidden_nD.device)
    chunks = zip(hidden_nD.float().split(CHUNK_TOKENS), targets_n.split(CHUNK_TOKENS), strict=True)
    with torch.no_grad():
        losses = [torch.nn.functional.cross_entropy(head.logits(part), ids, reduction="none") for part, ids in chunks]
    by_answer = torch.cat(losses).split([len(answer) for _, answer in pairs])
    return float(torch.stack([answer.mean() for answer in by_answer]).mean())
