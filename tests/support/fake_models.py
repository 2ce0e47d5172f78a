"""A model and an embedder that tests of stage 1 and of judges make up."""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from raft_ray.generation.requests import Completion, Request


class FakeModel:
    """A `Generate` that replies by a function of a request's last message. Keeps of each call these messages (`asked`)
    and all else that it was given (`calls`)."""

    def __init__(self, reply: Callable[[str], str | Completion]) -> None:
        self.reply = reply
        self.asked: list[list[str]] = []
        self.calls: list[dict[str, Any]] = []

    def __call__(self, requests: Sequence[Request], **options: Any) -> list[Completion]:
        self.asked.append([request.chat[-1]["content"] for request in requests])
        chats, indices = [one.chat for one in requests], [one.sample_index for one in requests]
        self.calls.append({"chats": chats, "sample_indices": indices, **options})
        replies = map(self.reply, self.asked[-1])
        return [reply if isinstance(reply, Completion) else Completion(reply) for reply in replies]


def ask(text: str, sample_index: int = 0) -> Request:
    return Request([{"role": "user", "content": text}], sample_index)


def letters(texts: list[str]) -> np.ndarray:
    """An embedding of letter counts."""
    return np.array([[text.lower().count(chr(97 + i)) for i in range(26)] for text in texts], dtype=np.float32)
