"""Reads number words in other languages than English, with the spelling rules of the Unicode CLDR (`unicode-rbnf`).

The rules only spell numbers, so a table is made of the spellings of the usual numbers and read backwards.
"""

from contextlib import suppress
from functools import cache

import regex

from raft_ray.matching.languages import ENGLISH, language_shares
from raft_ray.matching.normalise import UNSPACED, fold

MIN_SHARE = 0.1
"""A short text may be in several languages. Each that has this probability is tried."""
_USUAL = (*range(1000), *range(1000, 10_000, 100), *range(10_000, 100_000, 1000), *range(100_000, 1_000_001, 50_000))
_LETTER = rf"(?!{UNSPACED})\w"


def spelling_languages(text: str) -> list[str]:
    """Returns the languages other than English in which `text` may spell numbers."""
    shares = language_shares(text)
    if shares[ENGLISH] >= MIN_SHARE:
        return []
    return [language for language, share in shares.items() if share >= MIN_SHARE and _values(language)]


def with_digits(text: str, language: str, *, reads_one: bool) -> str:
    """Returns the normalised `text` with its number words as digits. Several number words in a row stay as they are.

    Args:
        reads_one: also replace the word for 1, which is the indefinite article of many languages.

    Example:
        >>> with_digits("Dura dos años, o ciento veinte días.", "es", reads_one=False)
        'Dura 2 anos, o 120 dias.'
    """
    values = _values(language)

    def digits(found: regex.Match[str]) -> str:
        value = values.get(found[0].casefold())
        return found[0] if value is None or (value == 1 and not reads_one) else str(value)

    return _number_words(language).sub(digits, fold(text))


@cache
def _values(language: str) -> dict[str, int]:
    """Maps the spellings of the usual numbers, in all genders and cases, to their values."""
    from unicode_rbnf import RbnfEngine
    from unicode_rbnf.engine import RbnfError

    if language not in RbnfEngine.get_supported_languages():
        return {}
    engine = RbnfEngine.for_language(language)
    values: dict[str, int] = {}
    for number in _USUAL:
        with suppress(RbnfError):
            spellings = engine.format_number(number).text_by_ruleset.values()
            values |= dict.fromkeys(fold("\n".join(spellings)).casefold().splitlines(), number)
    return values


@cache
def _number_words(language: str) -> regex.Pattern[str]:
    """Returns a pattern for a run of number words, so that `veinte` is not found inside `ciento veinte`."""
    spellings = _values(language)
    word = rf"(?<!{_LETTER})\L<spellings>(?!{_LETTER})|(?={UNSPACED})\L<spellings>"
    return regex.compile(rf"(?i)(?:{word})(?:[ -]?(?:{word}))*+", spellings=list(spellings))
