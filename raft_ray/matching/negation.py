"""The words for yes, no and not, which the guards of stage 1 and the grading share.

These rules find a negation that stands directly before the denied words. An NLI model reads all other sentences
(`raft_ray.evaluate.inference`, `raft_ray.refine.meaning`).
"""

import re

import regex

YES_AND_NO = {
    "yes": "no",
    "ja": "nein nee nej nei",
    "oui": "non",
    "sim": "não nao",
    "tak": "nie",
    "evet": "hayır",
    "да": "нет",
    "نعم": "لا",
    "हां": "नहीं",
    "是": "否",
    "はい": "いいえ",
}
"""Each word for yes, with the words for no that stand against it. The Spanish and Italian `sí` is read as `yes`."""
OPPOSITES = ({"true", "false"}, *({yes, *no.split()} for yes, no in YES_AND_NO.items()))
"""Sets of mutually exclusive answers, as normalised token keys."""
DENIAL = r"[不没沒未无無]|(?<![南北])非|\b불|ไม่"
"""Pattern for a Chinese, Korean or Thai prefix that negates the next character. Excludes `南非` (South Africa)."""

CLAUSE_END = re.compile(r"(?i)[.,](?!\d)|[;:!?()\n]|\b(?:but|because|although)\b")
ENGLISH_NEGATION = re.compile(r"(?i)(?:\b(?:not|no|never|cannot|neither|nor|without)|n['’]t)\b(?!\s(?:only|just)\b)")

_NEGATIONS_AND_LINKS = {
    "kein(?:e[mnrs]?)?": "mehr",
    "nicht|nie|niemals|weder": "mehr|in|im|aus|bei|nach|von|vom|an|am|auf|um|zu[mr]?|mit|de[mnrs]|die|das",
    "niet|nooit|geen": "in|uit|op|naar|van|bij|de|het",
    "pas(?! de Calais)|jamais": "à|aux?|en|dans|de|du|par|les?|la|une?",
    "no(?= (?:es|est[áa]|fue|son|queda|se encuentra|en) )": "es|est[áa]|fue|son|queda|se encuentra|en|de|a|el|la|una?",
    "non(?= (?:è|si trova|a|in) )": "è|si trova|a|in|di|da|il|la",
    "não": "é|foi|fica|está|em|n[oa]|d[eoa]|[oa]",
    "inte|ikke": "i|på|fra|från",
    "nie(?= (?:jest|we?|na) )": "jest|we?|na",
    "не": "во?|на|из|у",
}
"""For each language, its negations, and the verbs, prepositions and articles that may precede the denied word."""
OTHER_NEGATION = regex.compile(
    rf"(?i)\b(?:{'|'.join(_NEGATIONS_AND_LINKS)}|non?|ni|ningun[ao]?|nunca|tampoco|nao|नहीं|لا)\b|{DENIAL}"
)
"""Matches a negation in another language than English, wherever it stands."""

_NUMBER = r"[-−+$€£.]{0,2}\d+(?:(?:[.,/:-]|[e^][-+]?| ?[x×] ?| (?=\d+/|\d{3}\b))\d+)*"
_DENYING = "|".join(
    rf"(?:{negations})\**(?: \**(?:{links})){{0,3}}"
    for negations, links in {"not": "an?|the", **_NEGATIONS_AND_LINKS}.items()
)
_DENIED = re.compile(
    rf"""(?i)(?<!why )(?<!warum )(?<!pourquoi )(?<!or )(?<!-)\b(?:(?:{_DENYING})[ _][*"'`“‘]*|non[-_\u2010-\u2013])"""
    rf"(?:[^\W\d]\w*|{_NUMBER})"
    r"|不[是在][^\W而是在]{1,8}|[^\Wはで]{1,8}(?:では|じゃ)(?:な[いく]|ありません)"
)
_ISNT = re.compile(r"(?i)\b(is|are|was|were)n['’]t\b")


def negated_parts(text: str) -> list[str]:
    """Returns the text behind each English negation, up to the end of its clause."""
    return [part for clause in CLAUSE_END.split(text) for part in ENGLISH_NEGATION.split(clause)[1:]]


def with_whole_negations(text: str) -> str:
    """Returns `text` with `isn't` and its like written as two words."""
    return _ISNT.sub(r"\1 not", text)


def without_denied(response: str, answer: str) -> str:
    """Removes each word or number that directly follows a negation, unless `answer` has a negation of its own.

    Example:
        >>> without_denied("Nicht in Bremen, sondern in Kiel.", "Bremen")
        ' not , sondern in Kiel.'
    """
    return response if _DENIED.search(f"{answer} x") or answer.lower() == "non" else _DENIED.sub(" not ", response)
