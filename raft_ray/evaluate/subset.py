"""Draws seeded subsets of questions or answers, and splits them into batches."""

import math
import random
from collections.abc import Sequence

from raft_ray.errors import ConfigError


def subset[T](items: Sequence[T], count: int | None, seed: int, refusal: str | None = None) -> list[T]:
    """Draws a seeded subset of at most `count` items, in their original order. `count=None` takes all.

    Raises:
        ConfigError: if `refusal` is given and there are fewer than `count` items. The message starts with `refusal`.
    """
    if refusal is not None and count is not None and count > len(items):
        raise ConfigError(f"{refusal}; leave the key out for all of them")
    if count is None or count >= len(items):
        return list(items)
    return [items[index] for index in sorted(random.Random(seed).sample(range(len(items)), count))]


def equal_parts[T](items: Sequence[T], size: int) -> list[Sequence[T]]:
    """Parts of about `size` items, for calls of an engine: a small last one would run at a fraction of the speed."""
    step = math.ceil(len(items) / max(1, round(len(items) / size))) or 1
    return [items[start : start + step] for start in range(0, len(items), step)]
