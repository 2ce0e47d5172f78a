"""The text generation interface, which both local engines and endpoints implement."""

import json
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, NotRequired, Protocol, TypedDict, Unpack

from raft_ray.storage.hashing import text_seed

Message = dict[str, str]
"""A chat message, with the keys `role` and `content`."""


@dataclass(frozen=True)
class Request:
    """A request to generate one text."""

    chat: list[Message]
    """The chat to answer. An empty chat asks an engine to write a user's first turn."""
    sample_index: int = 0
    """Tells apart independent samples for the same chat: attempt, or round and candidate."""
    text: str = ""
    """Plain text that an engine continues to the end of the line, in place of answering a chat."""
    scored: bool = False
    """An engine also returns the log-probabilities of what it writes."""
    limit: int | None = None
    """A test question's own token limit, in place of the call's. An engine then also returns the token ids."""

    @property
    def key(self) -> list[Any]:
        """The fields that identify this generation request, from which its cache key and sampling seed are derived."""
        optional = [self.text, self.scored] if self.text or self.scored else []
        return [self.chat, self.sample_index, *optional, *([self.limit] if self.limit else [])]


@dataclass(frozen=True)
class Completion:
    """A language model's generated text for one request, with token counts and any truncation or failure."""

    text: str
    truncated: bool = False
    """The token limit ended it."""
    too_long: bool = False
    """The chat did not fit the model's context: nothing was generated."""
    failed: str | None = None
    """Why there is no text although all retries were used up; never kept in a cache."""
    input_tokens: int = 0
    output_tokens: int = 0
    logprobs: list[tuple[int, float]] | None = None
    """For a scored request, the offset in `text` at which each token ends, and the token's log-probability."""
    token_ids: list[int] | None = None
    """For a request with a `limit`, the sampled ids, with the end-of-turn token if it was sampled."""

    def probability(self, start: int, end: int) -> float:
        """Returns the probability of the tokens of `text[start:end]`, given the text before them."""
        total = 0.0
        token_start = 0
        for token_end, logprob in self.logprobs or ():
            if token_end > start and token_start < end:
                total += logprob
            token_start = token_end
        return math.exp(total)

    @property
    def trouble(self) -> str | None:
        """Why there is no whole text: `failed`, `too_long` or `truncated`; none if there is."""
        if self.failed is not None:
            return "failed"
        return "too_long" if self.too_long else "truncated" if self.truncated else None


def request_seed(seed: int, request: Request) -> int:
    """Derives a request's sampling seed in [0, 2³¹), independent of other requests and of their order."""
    asked = json.dumps([seed, *request.key], ensure_ascii=False)
    return text_seed(asked)


class Sampling(TypedDict):
    """The sampling options of a generation call: temperature, token limit, seed and an optional JSON schema."""

    temperature: float
    max_new_tokens: int
    seed: int
    schema: NotRequired[dict[str, Any]]
    """A JSON schema that each text must follow; a model that cannot promise it may ignore it."""
    top_p: NotRequired[float]
    """The probability mass that an engine samples from. An endpoint keeps its own default."""


class Generate(Protocol):
    """A text generator that returns one completion per request, in order.

    The same request and seed give the same text, if the model supports that.
    """

    def __call__(self, requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]: ...


class SampledTokens(NamedTuple):
    """The token ids that an inference engine generated for one prompt, and whether the token limit cut them off."""

    token_ids: list[int]
    """The sampled ids verbatim, the end-of-turn token included if it was sampled."""
    truncated: bool
    """The token limit ended it, not the model."""
