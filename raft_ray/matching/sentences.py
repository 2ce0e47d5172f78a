"""Splits English text into sentences with NLTK's Punkt algorithm."""

from __future__ import annotations

import re
from functools import cache
from typing import Any

_ABBREVIATIONS = {"approx", "dr", "e.g", "fig", "i.e", "inc", "jr", "mr", "mrs", "ms", "prof", "st", "u.k", "u.s", "vs"}
"""Punkt's trained tables are a separate download, so the common abbreviations are listed here."""
_YES_OR_NO = re.compile(
    r"(?i)[\s*]*(yes|no)\**"
    r"(?:\s*[.,!:;…–—\n]|\s+-|(?<=yes)\s|\s(?=(?:I|we|you|it|they|he|she|there|the)\b))[\s.!*]*+(?=\S)(?<!no\. (?=\d))"
)


def split_sentences(text: str) -> list[str]:
    """Returns the sentences of `text` that contain a letter or digit. A line break always ends a sentence.

    Example:
        >>> split_sentences("Ask Dr. Ito. She knows.")
        ['Ask Dr. Ito.', 'She knows.']
    """
    found = (sentence.strip() for line in text.splitlines() for sentence in _punkt().tokenize(line))
    return [sentence for sentence in found if any(map(str.isalnum, sentence))]


def sentences_of_any_script(text: str) -> list[str]:
    """Returns the sentences of `text`, which may also end with a Chinese, Japanese or Indic full stop."""
    return split_sentences(re.sub(r"(?<=[。！？।])", "\n", text))


def split_yes_or_no(text: str) -> tuple[str | None, str]:
    """Splits off an opening Yes or No, whatever punctuation follows it. A text with nothing else stays whole.

    Example:
        >>> split_yes_or_no("Yes, we do."), split_yes_or_no("No dogs may enter.")
        (('yes', 'We do.'), (None, 'No dogs may enter.'))
    """
    opening = _YES_OR_NO.match(text)
    if opening is None:
        return None, text
    rest = text[opening.end() :]
    return opening[1].lower(), rest[0].upper() + rest[1:]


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
