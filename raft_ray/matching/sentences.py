"""Splits English text into sentences with NLTK's Punkt algorithm."""

from __future__ import annotations

from functools import cache
from typing import Any

_ABBREVIATIONS = {"approx", "dr", "e.g", "fig", "i.e", "inc", "jr", "mr", "mrs", "ms", "prof", "st", "u.k", "u.s", "vs"}
"""Punkt's trained tables are a separate download, so the common abbreviations are listed here."""


def split_sentences(text: str) -> list[str]:
    """Returns the sentences of `text` that contain a letter or digit. A line break always ends a sentence.

    Example:
        >>> split_sentences("Ask Dr. Ito. She knows.")
        ['Ask Dr. Ito.', 'She knows.']
    """
    found = (sentence.strip() for line in text.splitlines() for sentence in _punkt().tokenize(line))
    return [sentence for sentence in found if any(map(str.isalnum, sentence))]


def statements(text: str) -> list[str]:
    """Returns the distinct sentences of `text`, without questions and list numbers unless it has nothing else."""
    sentences = list(dict.fromkeys(split_sentences(text)))
    stating = [sentence for sentence in sentences if not sentence.endswith("?") and any(map(str.isalpha, sentence))]
    return stating or sentences


@cache
def _punkt() -> Any:
    from nltk.tokenize.punkt import PunktParameters, PunktSentenceTokenizer

    parameters = PunktParameters()
    parameters.abbrev_types = _ABBREVIATIONS
    return PunktSentenceTokenizer(parameters)
