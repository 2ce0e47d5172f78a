"""Names and seeds that are derived from values. Run folders keep them, so they must be the same in every process."""

import hashlib
import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

_as_json = partial(json.dumps, sort_keys=True, default=str)


def text_hash(text: str) -> str:
    """The text's SHA-256, in hex. It may have lone surrogates, as JSON and the names of files can."""
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()


def text_seed(text: str) -> int:
    """A seed in [0, 2³¹) that depends on the text alone."""
    return int(text_hash(text)[:8], 16) % 2**31


def joint_hash(values: Mapping[str, Any]) -> str:
    """Returns one hash of all `values`, in their order. Their names do not enter it."""
    return text_hash(_as_json(list(values.values())))


def hashed(values: Mapping[str, Any], to_text: Callable[[Any], str] = _as_json) -> dict[str, str]:
    """Replaces each value with a 12-character hash, so that it can be compared without being revealed.

    Args:
        to_text: turns a value into the text that is hashed; by default JSON.
    """
    return {name: text_hash(to_text(value))[:12] for name, value in values.items()}
