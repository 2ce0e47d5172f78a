"""Reads answers that list several items, such as the tags of a ticket, so that they can be compared as sets."""

from __future__ import annotations

import json
import re

from raft_ray.matching.normalise import count_words, token_keys

MAX_ITEM_WORDS = 4
"""A longer text between two commas is a clause, and not an item."""
MAX_BULLET_WORDS = 8

_BULLET = re.compile(r"(?m)^[ \t]*(?:[-*•]|\d\d?[.)])[ \t]+(.+)$")
_SEPARATOR = re.compile(r"(?<!\d),|,(?!\d)|[;|\n、，；]|\s(?:and|&|und|et|и)\s")


def split_items(text: str) -> list[str]:
    """Returns the items of a JSON array, a bulleted list or an enumeration. Any other text is a single item.

    Example:
        >>> split_items("tin, zinc and lead")
        ['tin', 'zinc', 'lead']
    """
    parts = _array_items(text)
    if parts is None:
        parts = _BULLET.findall(text) or _SEPARATOR.split(text)
    return [part.strip() for part in parts if token_keys(part)]


def is_item_list(text: str) -> bool:
    """Returns whether `text` consists of two or more short items and nothing else."""
    items = split_items(text)
    if _BULLET.search(text):
        if _BULLET.sub("", text).strip():
            return False
        limit = MAX_BULLET_WORDS
    else:
        limit = MAX_ITEM_WORDS
    return len(items) > 1 and all(count_words(item) <= limit for item in items)


def item_key(item: str) -> tuple[str, ...]:
    """Returns the normalised form by which two items are compared."""
    return tuple(token_keys(item, answer=True))


def _array_items(text: str) -> list[str] | None:
    """Returns the items of a JSON array of strings and numbers, or `None` if `text` is anything else."""
    if not text.lstrip().startswith("["):
        return None
    try:
        values = json.loads(text)
    except (ValueError, RecursionError):
        return None
    return [str(value) for value in values] if all(isinstance(value, str | int | float) for value in values) else None
