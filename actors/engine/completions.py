"""Answers the requests of `raft_ray.generation.requests` with a vLLM engine."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Unpack

from actors.engine.vllm_engine import Engine
from raft_ray.generation.requests import Completion, Request, Sampling, request_seed
from raft_ray.generation.user_openings import FIRST_TOP_K, first_tokens
from raft_ray.models.chat import Chat


@dataclass(frozen=True)
class Completer:
    """Generates a text for each request with a vLLM engine in this process.

    Special tokens and thinking are stripped from the texts.

    The requests of a call are all of one sort: chats, plain texts, or user's turns.
    """

    engine: Engine
    chat: Chat
    context: int
    own_seeds: bool = True
    """Whether the vLLM engine takes a seed per request. Otherwise a text depends on the other requests of its call."""
    on_progress: Callable[[int], None] | None = None
    """Called before each forward pass with the number of finished texts, in which unfinished ones count in part."""

    def __call__(self, requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        if not any(request.chat or request.text for request in requests):
            return self._user_turns(requests, **sampling)
        prompts = [self._prompt(request) for request in requests]
        limits = [request.limit or sampling["max_new_tokens"] for request in requests]
        fitting = {number: ids for number, ids in enumerate(prompts) if len(ids) + limits[number] <= self.context}
        completions = [Completion("", too_long=True)] * len(prompts)
        if not fitting:
            return completions
        is_plain = bool(requests[0].text)
        seeds = [request_seed(sampling["seed"], requests[number]) for number in fitting]
        logprobs: list[list[float]] | None = [] if requests[0].scored else None
        limits = [limits[number] for number in fitting]
        outputs = self.engine.generate(
            list(fitting.values()),
            max_new_tokens=limits,
            temperature=sampling["temperature"],
            top_p=sampling.get("top_p", 1.0),
            seed=0 if self.own_seeds else seeds[0],
            seeds=seeds if self.own_seeds else None,
            schema=sampling.get("schema"),
            stop_ids=[*self.chat.stop_ids, *self.chat.content("\n")[-1:]] if is_plain else self.chat.stop_ids,
            before_step=counting(self.on_progress, limits) if self.on_progress else None,
            logprobs=logprobs,
        )
        for place, (number, (ids, truncated)) in enumerate(zip(fitting, outputs, strict=True)):
            text = self.chat.text(ids, guided=is_plain or bool(sampling.get("schema")))
            if is_plain:
                text, line_end, _ = text.partition("\n")
                truncated = truncated and not line_end
            completions[number] = Completion(
                text,
                truncated,
                input_tokens=len(prompts[number]),
                output_tokens=len(ids),
                logprobs=self._placed(ids, logprobs[place]) if logprobs else None,
                token_ids=ids if requests[number].limit else None,
            )
        return completions

    def _prompt(self, request: Request) -> list[int]:
        if not request.text:
            return self.chat.prompt(request.chat)
        return [*self.chat.opening, *self.chat.content(request.text)]

    def _placed(self, ids: list[int], logprobs: list[float]) -> list[tuple[int, float]]:
        return [(len(self.chat.text(ids[:count])), logprob) for count, logprob in enumerate(logprobs, start=1)]

    def _user_turns(self, requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        """Has the model invent the user's opening message of a chat, one for each request.

        Each message's first token is drawn separately from the model's likeliest opening tokens.
        """
        opening, end = self.chat.user_turn
        if len(opening) + sampling["max_new_tokens"] > self.context:
            return [Completion("", too_long=True)] * len(requests)
        stop_ids = [*self.chat.stop_ids, end]
        seeds = [request_seed(sampling["seed"], request) for request in requests]
        firsts = first_tokens(self.engine.likeliest(opening, FIRST_TOP_K), stop_ids, seeds)
        outputs = self.engine.generate(
            [[*opening, first] for first in firsts],
            max_new_tokens=sampling["max_new_tokens"] - 1,
            temperature=sampling["temperature"],
            seeds=seeds,
            stop_ids=stop_ids,
        )
        turns = [([first, *output.token_ids], output.truncated) for first, output in zip(firsts, outputs, strict=True)]
        return [
            Completion(self.chat.user_text(ids), truncated, input_tokens=len(opening), output_tokens=len(ids))
            for ids, truncated in turns
        ]


def counting(report: Callable[[int], None], limits: list[int]) -> Callable[[list[int]], None]:
    """Returns a `before_step` for `Engine.generate` that reports the sum of the texts' finished shares."""
    before = [0] * len(limits)

    def count(written: list[int]) -> None:
        # A text that has stopped growing has ended.
        shares = (
            1 if 0 < now == last else now / limit for now, last, limit in zip(written, before, limits, strict=True)
        )
        report(min(int(sum(shares)), len(limits) - 1))
        before[:] = written

    return count
