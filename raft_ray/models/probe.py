"""Checks that vLLM and transformers give an answer's tokens the same log-probabilities.

Example:
    probe = reference_probe(folder, config.model, chat, context)
    if by := probe.difference(engine.logprobs(probe.prompt, probe.answer)):
        raise ModelError(f"vLLM and transformers differ {by}")
"""

import gc
import logging
from dataclasses import dataclass
from statistics import fmean
from typing import Any

from raft_ray.config import Dtype, ModelConfig
from raft_ray.models.chat import Chat
from raft_ray.models.loading import load_frozen

PROBE_TOKENS = 128
LOGPROB_ERROR = {Dtype.float32: 0.02, Dtype.bfloat16: 0.3, Dtype.float16: 0.3}
"""The tolerated mean absolute difference of log-probabilities per dtype, in nats per token.

It covers rounding, and is at most a tenth of the difference that a real error causes.
"""

_QUESTION = [{"role": "user", "content": "Why is the sky blue?"}]
_ANSWER = "Air scatters the short waves of sunlight more than the long ones, so blue light reaches us from all sides."


@dataclass(frozen=True)
class LogprobCheck:
    """A sample prompt and answer with per-token log-probabilities, used to check that vLLM and transformers agree."""

    prompt: list[int]
    answer: list[int]
    logprobs: list[float]
    """The log-probability of each answer token, in nats."""
    dtype: Dtype

    def difference(self, logprobs: list[float]) -> str | None:
        """Compares another backend's per-token `logprobs` for the same answer with those stored in this probe.

        Returns a phrase that states the mean absolute difference, or None if rounding explains it. NaN is a mismatch.
        """
        error = fmean(abs(one - other) for one, other in zip(logprobs, self.logprobs, strict=True))
        allowed = LOGPROB_ERROR[self.dtype]
        return None if error <= allowed else f"by {error:.3g} nats per token where rounding makes at most {allowed:g}"


def shortened(prompt: list[int]) -> list[int]:
    """Keeps only the first and the last `PROBE_TOKENS` token ids of a long prompt.

    This saves memory when vLLM is checked against transformers, since vLLM then computes [tokens, vocabulary] logits
    for the prompt too.
    """
    return prompt[:PROBE_TOKENS] + prompt[PROBE_TOKENS:][-PROBE_TOKENS:]


def model_logprobs(model: Any, prompt: list[int], answer: list[int]) -> list[float]:
    """The log-probability, in nats, that a transformers model gives each token of `answer`."""
    from raft_ray.models.head import Head, response_hidden

    logits_LV = Head.of(model).logits(response_hidden(model, [(prompt, answer)])).detach()
    return logits_LV.log_softmax(-1)[range(len(answer)), answer].tolist()


def reference_probe(folder: str, config: ModelConfig, chat: Chat, context: int, num_gpus: float = 0) -> LogprobCheck:
    """Scores a fixed chat with transformers, on this process's `num_gpus` GPUs or else on the CPU.

    The model's memory is free again when this returns. Raises `ModelError`.
    """
    import torch

    half = (context - 1) // 2  # vLLM needs room to generate one more token.
    prompt, answer = shortened(chat.prompt(_QUESTION))[:half], chat.turn(_QUESTION, _ANSWER)[:half]
    logprobs = None
    try:
        logprobs = model_logprobs(load_frozen(folder, config, num_gpus), prompt, answer)
    except torch.OutOfMemoryError:
        logging.warning("the GPU has no room for the reference that vLLM is compared with, so the CPU computes it")
    if num_gpus:
        gc.collect()
        torch.cuda.empty_cache()
    if logprobs is None:
        logprobs = model_logprobs(load_frozen(folder, config, 0), prompt, answer)
    return LogprobCheck(prompt, answer, logprobs, config.dtype)
