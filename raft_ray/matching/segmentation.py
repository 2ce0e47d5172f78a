"""Finds the words of a text in any script, with ICU's implementation of Unicode text segmentation (UAX #29).

ICU keeps the vowel signs of Indic scripts inside their words, and splits Chinese, Japanese and Thai with dictionaries.
"""

from functools import lru_cache

import regex
from icu4py.breakers import WordBreaker

_SURROGATE = regex.compile(r"\p{Cs}")
_IN_WORD = regex.compile(r"\w")
_HANGUL = regex.compile(r"\p{Hangul}")


@lru_cache(maxsize=256)
def word_spans(text: str) -> tuple[tuple[int, int], ...]:
    """Returns the start and the end of each word and number of `text`."""
    spans = []
    start = 0
    # ICU counts offsets in UTF-16, so they are taken from the lengths of its segments.
    for segment in WordBreaker(_SURROGATE.sub(" ", text), "en"):
        if any(map(str.isalnum, segment)):
            spans.append((start, start + len(segment)))
        start += len(segment)
    return tuple(spans)


def split_words(text: str) -> list[str]:
    """Returns the words and numbers of `text` as they are written.

    Example:
        >>> split_words("Peru's capital"), split_words("本店は京都"), split_words("किस दिन?")
        (["Peru's", 'capital'], ['本店', 'は', '京都'], ['किस', 'दिन'])
    """
    return [text[start:end] for start, end in word_spans(text)]


def is_word_boundary(text: str, offset: int) -> bool:
    """Returns whether a word may begin or end at `offset`. Punctuation inside a word, as in `Peru's`, is a boundary."""
    if not (offset and _IN_WORD.match(text, offset - 1) and _IN_WORD.match(text, offset)):
        return True
    return any(offset in span for span in word_spans(text))


def find_phrase(text: str, phrase: str, *, ignore_case: bool = False) -> regex.Match[str] | None:
    """Returns the first place at which `text` has `phrase` as whole words. A Korean particle may follow it."""
    for found in regex.finditer(regex.escape(phrase), text, regex.IGNORECASE if ignore_case else 0, overlapped=True):
        may_end = is_word_boundary(text, found.end()) or _HANGUL.match(phrase[-1:])
        if may_end and is_word_boundary(text, found.start()):
            return found
    return None
