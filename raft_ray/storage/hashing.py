"""Names and seeds that are derived from a text. Run folders keep them, so they must be the same in every process."""

from __future__ import annotations

import hashlib


def text_hash(text: str) -> str:
    """The text's SHA-256, in hex. It may have lone surrogates, as JSON and the names of files can."""
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()


def text_seed(text: str) -> int:
    """A seed in [0, 2³¹) that depends on the text alone."""
    return int(text_hash(text)[:8], 16) % 2**31
