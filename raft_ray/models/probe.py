"""Holds a vLLM engine against transformers: both must give an answer's tokens the same log-probabilities.

Example:
    probe = reference_probe(folder, config.model, chat, context)
    if by := probe.difference(engine.logprobs(probe.prompt, probe.answer)):
        raise ModelError(f"vLLM and transformers differ {by}")
"""

from __future__ import annotations

from dataclasses import dataclass
from statistics import fmean
from typing import Any

from raft_ray.config import Dtype, ModelConfig
from raft_ray.models.chat import Chat
from raft_ray.models.loading import load_model

PROBE_TOKENS = 128
LOGPROB_ERROR = {Dtype.float32: 0.02, Dtype.bfloat16: 0.3, Dtype.float16: 0.3}
"""Mean absolute difference of log-probabilities, in nats per token: what rounding does, and no more than a tenth of
what an error does."""

_QUESTION = [{"role": "user", "content": "Why is the sky blue?"}]
_ANSWER = "Air scatters the short waves of sunlight more than the long ones, so blue light reaches us from all sides."


@dataclass(frozen=True)
class Probe:
    """What transformers or vLLM makes of an answer, for the other to be compared with."""

    prompt: list[int]
    answer: list[int]
    logprobs: list[float]
    """Of the answer's tokens, nats."""
    dtype: Dtype

    def difference(self, logprobs: list[float]) -> str | None:
        """By how much the other's log-probabilities differ, in words; none within rounding, which NaN is not."""
        error = fmean(abs(one - other) for one, other in zip(logprobs, self.logprobs, strict=True))
        allowed = LOGPROB_ERROR[self.dtype]
        return None if error <= allowed else f"by {error:.3g} nats per token where rounding makes at most {allowed:g}"


def shortened(prompt: list[int]) -> list[int]:
    """A long prompt without its middle: for a probe, vLLM makes [tokens, vocabulary] logits of the prompt, too."""
    return prompt[:PROBE_TOKENS] + prompt[PROBE_TOKENS:][-PROBE_TOKENS:]


def model_logprobs(model: Any, prompt: list[int], answer: list[int]) -> list[float]:
    """The log-probability, in nats, that a transformers model gives each token of `answer`."""
    from raft_ray.models.head import Head, response_hidden

    logits_LV = Head.of(model).logits(response_hidden(model, [(prompt, answer)])).detach()
    return logits_LV.log_softmax(-1)[range(len(answer)), answer].tolist()


def reference_probe(folder: str, config: ModelConfig, chat: Chat, context: int) -> Probe:
    """What transformers makes of a fixed chat. Loads the model on the CPU and lets it go. Raises `ModelError`."""
    half = (context - 1) // 2  # An engine needs room for a token after it.
    prompt, answer = shortened(chat.prompt(_QUESTION))[:half], chat.turn(_QUESTION, _ANSWER)[:half]
    return Probe(prompt, answer, model_logprobs(load_model(folder, config).eval(), prompt, answer), config.dtype)
