"""Generates a model's greedy replies with transformers, in the calling process and without Ray or vLLM."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from itertools import batched
from typing import NamedTuple

import torch
from transformers import GenerationConfig
from transformers.generation.streamers import BaseStreamer

from raft_ray.config import ModelConfig
from raft_ray.data.chats.messages import Messages
from raft_ray.errors import DataError
from raft_ray.models.loading import load_chat, load_frozen, model_context

BATCH_TOKENS = 2**14
"""The most tokens of a batch of prompts with their longest replies, which bounds the KV cache."""


class Reply(NamedTuple):
    """A model's answer, without its thinking or stop token."""

    text: str
    truncated: bool
    """Whether the token limit or the end of the context cut the reply off."""


class _GrowingReply(BaseStreamer):
    """Passes all tokens that have been generated so far to a callback, after each new one."""

    def __init__(self, callback: Callable[[list[int]], None]) -> None:
        self._callback = callback
        self._ids: list[int] = []

    def put(self, value: torch.Tensor) -> None:
        if value.dim() == 1:  # The prompt comes first, as a matrix.
            self._ids += value.tolist()
            self._callback(self._ids)

    def end(self) -> None:
        """Does nothing, since no token is held back."""


class Responder:
    """A loaded model that answers as in the evaluation: with the same template, stop tokens and precision.

    Args:
        system: the system prompt of every chat, if any.
        max_new_tokens: the longest reply.

    Raises:
        ModelError: if the model cannot be loaded.
    """

    def __init__(self, folder: str, config: ModelConfig, system: str | None, max_new_tokens: int) -> None:
        self._chat = load_chat(folder, config)
        self._context = model_context(folder, config)
        self._system = [{"role": "system", "content": system}] if system else []
        self._max_new_tokens = max_new_tokens
        self._model = load_frozen(folder, config, torch.cuda.device_count())
        # A publisher's defaults, such as sampling or a repetition penalty, would give other answers.
        self._model.generation_config = GenerationConfig(
            do_sample=False, eos_token_id=self._chat.stop_ids, pad_token_id=self._chat.end_id
        )

    def reply(self, turns: Messages, on_text: Callable[[str], None] | None = None) -> Reply:
        """Answers the last of `turns`, which alternate between the user and the assistant.

        The oldest turns are left out if the context has no room for them.

        Args:
            on_text: is called with the whole text so far after each token.

        Raises:
            DataError: if the question alone fills the context, or the chat template refuses it.
        """
        streamer = on_text and _GrowingReply(lambda so_far: on_text(self._chat.text(so_far)))
        return self._generate([self.prompt(turns)], streamer)[0]

    def replies(self, prompts: Sequence[list[int]]) -> Iterator[tuple[int, Reply]]:
        """Yields the place of each `prompt` and its reply, in any order.

        Prompts of the same length are answered together. They need no padding, which not every architecture ignores.
        """
        by_length = defaultdict(list)
        for place, prompt in enumerate(prompts):
            by_length[len(prompt)].append(place)
        for length, places in by_length.items():
            for batch in batched(places, max(1, BATCH_TOKENS // (length + self._max_new_tokens)), strict=False):
                yield from zip(batch, self._generate([prompts[place] for place in batch]), strict=True)

    def _generate(self, prompts: list[list[int]], streamer: BaseStreamer | None = None) -> list[Reply]:
        ids = torch.tensor(prompts, device=self._model.device)
        output = self._model.generate(
            ids,
            attention_mask=torch.ones_like(ids),
            max_new_tokens=min(self._max_new_tokens, self._context - ids.shape[1]),
            use_cache=True,
            streamer=streamer,
        )
        replies = []
        for written in output[:, ids.shape[1] :].tolist():
            end = next((place for place, token in enumerate(written) if token in self._chat.stop_ids), None)
            replies.append(Reply(self._chat.text(written[:end]), end is None))
        return replies

    def prompt(self, turns: Messages) -> list[int]:
        """Returns the token ids that `reply` would answer, and raises what it raises."""
        room = self._context - min(self._max_new_tokens, self._context // 4)
        for first in range(0, len(turns), 2):
            prompt = self._chat.prompt([*self._system, *turns[first:]])
            if len(prompt) <= room:
                break
        if len(prompt) >= self._context:
            raise DataError(
                f"the question has {len(prompt):,} tokens, and leaves no room for an answer in a context of "
                f"{self._context:,}; shorten it, or raise model.context"
            )
        return prompt
