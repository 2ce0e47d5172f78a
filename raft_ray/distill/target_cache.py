"""Keeps the teacher's targets of given responses (`distill.off_policy`, `replay_kl`), which every epoch repeats.

Which rows share a forward pass decides how its results are rounded. A cached row is therefore scored alone, so that a
teacher that starts with an empty cache after a restart computes the same bits.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any

import torch

from raft_ray.config import Config
from raft_ray.distill.teacher import TopK, targets
from raft_ray.models.prompts import EncodedRow

MAX_BYTES = 2**29
"""The most host memory that a teacher's cached targets take."""
BYTES_PER_TARGET = 6
"""The size of a token's id and log-probability."""

CachedTargets = Callable[[tuple[int, ...], tuple[int, ...]], TopK]


def cached_targets(model: Any, config: Config, table: Mapping[int, EncodedRow]) -> CachedTargets | None:
    """Returns a caching function from a prompt and a response to the teacher's top-K tokens and log-probabilities.

    Returns None if responses are sampled, or if the targets of all rows do not fit: in a shuffled epoch, a cache of a
    part of the rows would rarely be hit. `raft_ray.distill.reused_targets` serves a teacher that reads contexts, and a
    single teacher that scores no row of the table.
    """
    has_groups = config.teacher.actors == 1 and not config.uses_distillation
    if not config.uses_given_trajectories or config.shows_reference or has_groups:
        return None
    entries, longest = 0, 0
    for row in table.values():
        if row.response or config.uses_distillation:
            entries += 1
            longest = max(longest, len(row.response or row.answer))
        if entries * longest * config.distill.top_k * BYTES_PER_TARGET > MAX_BYTES:
            return None

    @lru_cache(maxsize=entries)
    @torch.inference_mode()
    def score_alone(prompt: tuple[int, ...], response: tuple[int, ...]) -> TopK:
        return targets(model, [(list(prompt), list(response))], config.distill.top_k)[0]

    return score_alone
