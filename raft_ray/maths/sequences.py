"""Compares sequences of tokens or messages."""

from collections.abc import Iterable
from itertools import takewhile
from operator import eq


def common_prefix_length(first: Iterable[object], second: Iterable[object]) -> int:
    """Returns the number of leading items that two sequences have in common."""
    return sum(takewhile(bool, map(eq, first, second, strict=False)))
