"""Draws the first token of a prompt that a model invents."""

from collections.abc import Collection, Mapping, Sequence

import numpy as np

FIRST_TEMPERATURE = 3.0
"""The sampling temperature of a generated prompt's first token."""
FIRST_TOP_K = 100
"""The top-K limit for a prompt's first token. At `FIRST_TEMPERATURE`, the vocabulary's tail would dominate."""


def first_tokens(likeliest: Mapping[int, float], stop_ids: Collection[int], seeds: Sequence[int]) -> list[int]:
    """Samples one first token per seed for user prompts that the model invents, to make the prompts diverse.

    `likeliest` maps token ids to log-probabilities. Tokens are drawn from it at `FIRST_TEMPERATURE`, excluding
    `stop_ids`. At temperature 1, SmolLM2-135M-Instruct begins nine prompts in ten with "Can" or "I", unlike its users,
    and vLLM does not sample above 2.
    """
    tokens = sorted(likeliest.keys() - stop_ids)
    weights = np.exp(np.array([likeliest[token] for token in tokens]) / FIRST_TEMPERATURE)
    return [int(np.random.default_rng(seed).choice(tokens, p=weights / weights.sum())) for seed in seeds]
