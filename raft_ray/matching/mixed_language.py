"""Finds English words that a model has mixed into another language. An NLI model reads such a text without noticing."""

from __future__ import annotations

from raft_ray.matching.key_facts import content_words
from raft_ray.matching.languages import ENGLISH, language_of, language_shares
from raft_ray.matching.segmentation import split_words

MIN_ODDS = 3
"""A content word is English if that is this many times as likely as the text's language. For a function word,
1 is enough."""


def english_words(text: str, *known: str) -> list[str]:
    """Returns the English words of `text` that the `known` texts lack, if those are in another language.

    Example:
        >>> english_words("You can reservar por teléfono.", "Puedes reservar una bicicleta por teléfono.")
        ['you', 'can']
    """
    source = "\n".join(known)
    language = language_of(source)
    if language == ENGLISH:
        return []
    given = set(split_words(source.casefold()))
    new = (word for word in split_words(text.casefold()) if word not in given)
    return [word for word in new if word.isascii() and word.isalpha() and len(word) > 1 and _is_english(word, language)]


def _is_english(word: str, language: str) -> bool:
    if word == "the":  # The identifier has no feature for this word.
        return True
    shares = language_shares(f" {word} ")
    return shares[ENGLISH] >= (MIN_ODDS if content_words(word) else 1) * shares[language]
