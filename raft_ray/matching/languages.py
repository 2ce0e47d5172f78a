"""Detects the language of a text, and with it the thousands separator of its numbers."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache, lru_cache, partial
from typing import Any

from raft_ray.matching.normalise import words

_THOUSANDS = re.compile(r"(?<![\d.,])([1-9]\d{0,2})\.(?=\d{3}(?![.,]?\d))")
_DECIMAL_COMMA = ("da", "de", "el", "es", "id", "it", "nl", "pt", "ro", "tr", "vi")
"""Languages with a decimal comma, in which `1.000` means one thousand."""


def reader_of(*texts: str) -> Callable[[str], str]:
    """Returns a function that removes thousands dots (`1.000` to `1000`) if the language of `texts` uses them.

    German does, for example. For other languages, the function returns its input unchanged.
    """
    joined = "\n".join(texts)
    if _THOUSANDS.search(joined) and sum(likelihoods(joined).get(name, 0.0) for name in _DECIMAL_COMMA) >= 0.5:
        return partial(_THOUSANDS.sub, r"\1")
    return str


def is_english(text: str) -> bool:
    """Whether `text` is probably English, or too short to tell."""
    return likelihoods(text).get("en", 1.0) >= 0.5


def may_be_english(text: str) -> bool:
    """Returns whether English cannot be ruled out. Short English texts with names often fail `is_english`."""
    return likelihoods(text).get("en", 1.0) >= 0.02


@lru_cache(maxsize=64)
def likelihoods(text: str) -> dict[str, float]:
    """Returns the probability of each language (ISO 639 code) for `text`. The probabilities sum to 1.

    The result is empty for fewer than five words, which may all be names.
    """
    return {language: float(share) for language, share in _identifier().rank(text)} if len(words(text)) >= 5 else {}


@cache
def _identifier() -> Any:
    from py3langid.langid import MODEL_FILE, LanguageIdentifier

    return LanguageIdentifier.from_model_file(MODEL_FILE, norm_probs=True)
