"""Encodes the gold answers whose cross-entropy is measured. That needs no generation, and suits every task."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from raft_ray.data import Row

if TYPE_CHECKING:
    from raft_ray.models.chat import Chat
    from raft_ray.models.head import Pair


def answer_pairs(rows: Iterable[Row], chat: Chat, context: int) -> list[Pair]:
    """Returns the token ids of each row's prompt and gold answer, as far as they fit into `context` tokens."""
    pairs = ((chat.prompt(row.messages), chat.turn(row.messages, row.answer)) for row in rows)
    return [(prompt, answer[: context - len(prompt)]) for prompt, answer in pairs if len(prompt) < context]
