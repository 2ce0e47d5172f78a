"""Finds words of another language that a model has mixed into a text, which an NLI model does not notice."""

from collections.abc import Sequence

from raft_ray.matching.key_facts import content_words
from raft_ray.matching.languages import ENGLISH, language_of, language_shares
from raft_ray.matching.segmentation import split_words

MIN_ODDS = 3
"""A word is of another language if that is this many times as likely as the text's. For an English function word, 1 is
enough."""
_ALSO_ENGLISH = {
    "de": "also am an her in so was will",
    "es": "has he me no",
    "fr": "an as but me on or",
    "it": "do in me no so",
    "nl": "had in is me of over was we",
    "pl": "by do my on to",
    "pt": "as do for me no",
    "sv": "in under",
}
"""Each language's own words that are spelled like English function words."""


def mixed_in_words(text: str, *known: str, languages: Sequence[str] = (ENGLISH,)) -> list[str]:
    """Returns the words of `text` that the `known` texts lack and that are of one of `languages` instead of theirs.

    The result is empty if the known texts are in English.

    Example:
        >>> mixed_in_words("You can reservar por teléfono.", "Puedes reservar una bicicleta por teléfono.")
        ['you', 'can']
    """
    source = "\n".join(known)
    language = language_of(source)
    if language == ENGLISH:
        return []
    given = {*split_words(source.casefold()), *_ALSO_ENGLISH.get(language, "").split()}
    new = (word for word in split_words(text.casefold()) if word not in given and word.isalpha() and len(word) > 1)
    others = [other for other in languages if other != language]
    return [word for word in new if word.isascii() and any(_is_of(word, other, language) for other in others)]


def _is_of(word: str, other: str, language: str) -> bool:
    if word == "the":  # The identifier has no feature for this word.
        return True
    shares = language_shares(f" {word} ")
    return shares[other] >= (1 if other == ENGLISH and not content_words(word) else MIN_ODDS) * shares[language]
