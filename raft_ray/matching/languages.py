"""Detects the language of a text, and with it the thousands separator of its numbers."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import cache, lru_cache, partial
from typing import Any

from raft_ray.matching.segmentation import split_words

ENGLISH = "en"
MIN_WORDS = 5
"""A shorter text may consist of names."""
MAX_CHARACTERS = 20_000
"""The language of a longer text is read from its beginning."""
LANGUAGE_NAMES = {
    **{"ar": "Arabic", "bg": "Bulgarian", "bn": "Bengali", "de": "German", "el": "Greek", "es": "Spanish"},
    **{"fa": "Persian", "fr": "French", "he": "Hebrew", "hi": "Hindi", "id": "Indonesian", "it": "Italian"},
    **{"ja": "Japanese", "ko": "Korean", "mr": "Marathi", "nl": "Dutch", "pl": "Polish", "ps": "Pashto"},
    **{"pt": "Portuguese", "ru": "Russian", "sv": "Swedish", "sw": "Swahili", "ta": "Tamil", "th": "Thai"},
    **{"tr": "Turkish", "uk": "Ukrainian", "ur": "Urdu", "vi": "Vietnamese", "zh": "Chinese"},
}
"""The languages besides English in which multilingual NLI models are trained or tested."""

_THOUSANDS = re.compile(r"(?<![\d.,])([1-9]\d{0,2})\.(?=\d{3}(?![.,]?\d))")
_DECIMAL_COMMA = ("da", "de", "el", "es", "id", "it", "nl", "pt", "ro", "tr", "vi")
"""Languages with a decimal comma, in which `1.000` means one thousand."""
_WRITTEN_AS = {"wuu": "zh", "yue": "zh", "ext": "es", "an": "es", "arz": "ar", "ary": "ar"}
"""Varieties that the identifier cannot tell from a standard language in a short text."""


def reader_of(*texts: str) -> Callable[[str], str]:
    """Returns a function that removes thousands dots (`1.000` to `1000`) if the language of `texts` uses them.

    German does, for example. For other languages, the function returns its input unchanged.
    """
    joined = "\n".join(texts)
    if _THOUSANDS.search(joined) and sum(likelihoods(joined).get(name, 0.0) for name in _DECIMAL_COMMA) >= 0.5:
        return partial(_THOUSANDS.sub, r"\1")
    return str


def language_of(text: str) -> str:
    """Returns the ISO 639 code of the language of `text`, which is English unless that can be ruled out.

    Most texts of a few words get little probability for English. A text is also English if its words without a capital
    are, since foreign names outweigh them.

    Example:
        >>> [language_of(text) for text in ("¿Cuándo abre la tienda?", "Capital of Peru?")]
        ['es', 'en']
        >>> language_of("Łukasz Zieliński was born in Gdańsk.")
        'en'
    """
    shares = language_shares(text)
    language = max(shares, key=shares.__getitem__)
    is_told = bool(likelihoods(text)) or shares[language] >= 0.5
    if not is_told or shares[ENGLISH] >= 0.02:
        return ENGLISH
    words = split_words(text[:MAX_CHARACTERS])
    others = [word for word in words if word[0].isalpha() and not word[0].isupper()]
    shares = language_shares(" ".join(others))
    return ENGLISH if len(others) > 1 and shares[ENGLISH] == max(shares.values()) else language


def known_languages() -> set[str]:
    """Returns the ISO 639 codes that `language_of` can return."""
    return set(language_shares(""))


def language_name(language: str) -> str | None:
    """Returns the words by which a prompt names the language with this ISO 639 code, or None for English."""
    return None if language == ENGLISH else LANGUAGE_NAMES.get(language, "the same language")


def token_factor(text: str) -> int:
    """Returns how many times the tokens of an English sentence to allow for one in the language and script of `text`.

    Example:
        >>> [token_factor(text) for text in ("It opens at nine.", "Wann öffnet die Bücherei?", "图书馆九点开门。")]
        [1, 2, 4]
    """
    sample = text[:MAX_CHARACTERS]
    return 1 if may_be_english(sample) else 1 + round(len(sample.encode(errors="replace")) / len(sample))


def is_english(text: str) -> bool:
    """Whether `text` is probably English, or too short to tell."""
    return likelihoods(text).get(ENGLISH, 1.0) >= 0.5


def may_be_english(text: str) -> bool:
    """Returns whether English cannot be ruled out. Short English texts with names often fail `is_english`."""
    return language_of(text) == ENGLISH


def may_be_in(text: str, languages: Iterable[str]) -> bool:
    """Returns whether `text` may well be in one of `languages`."""
    shares = language_shares(text)
    return sum(shares.get(language, 0.0) for language in languages) >= 0.1


def likelihoods(text: str) -> dict[str, float]:
    """Returns `language_shares(text)`, or an empty result for fewer than `MIN_WORDS` words."""
    return language_shares(text) if len(split_words(text[:MAX_CHARACTERS])) >= MIN_WORDS else {}


@lru_cache(maxsize=256)
def language_shares(text: str) -> dict[str, float]:
    """Returns the probability of each language (ISO 639 code) for `text`. The probabilities sum to 1."""
    shares: dict[str, float] = defaultdict(float)
    for language, share in _identifier().rank(text[:MAX_CHARACTERS]):
        shares[_WRITTEN_AS.get(language, language)] += float(share)
    return dict(shares)


@cache
def _identifier() -> Any:
    from py3langid.langid import MODEL_FILE, LanguageIdentifier

    return LanguageIdentifier.from_model_file(MODEL_FILE, norm_probs=True)
