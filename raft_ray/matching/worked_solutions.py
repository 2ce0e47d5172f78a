"""Finds the number at which a worked solution arrives, so that no number of its working passes for its result.

A response is a worked solution if it shows a calculation, or derives a new number from several of the question's. Its
result is in the last sentence that has a number, before any check or explanation of it:

| that sentence | its result |
|---|---|
| `So she has **9** eggs for 2 days.` | the number in bold |
| `So she has 16 - 7 = 9 eggs for 2 days.` | the number after the last equals sign |
| `With 9 eggs, she earns $18.` | else the last number that neither the question nor the working has |
| `So 9 of the 16 eggs are left.` | else the number that the working computed last |

A result that a response marks or calls its answer is read by `raft_ray.matching.right_answers` instead.
"""

import re
from collections.abc import Sequence

from raft_ray.matching.normalise import tokens
from raft_ray.matching.right_answers import declares_result
from raft_ray.matching.sentences import split_sentences

_NUMBERING = re.compile(r"(?im)\bstep \d+\b|^[ \t#*]*\d\d?[.)](?=\** +\S)")
_OPERATOR = r"(?:[-+*/×÷x]|\\times|\\div|\\cdot|\}\{)"
_CALCULATION = re.compile(
    rf"\d[^=\n\d]{{0,30}}{_OPERATOR}[^=\n]{{0,40}}\d[^=\n\d]{{0,30}}=|= \$?\d[\d.,]{{0,20}} {_OPERATOR} \$?\d"
)
_AFTERTHOUGHT = re.compile(
    r"(?i)\b(?:(?:check|verification|note|explanation)\**:|to (?:double-check|verify)|this is because|here(?:'s| is) "
    r"(?:how|why))|\n(?:Q|Question|Problem):"
)
_BOLD = re.compile(r"\*\*(.+?)\*\*")


def reaches_result(response: str, answers: Sequence[str], question: str) -> bool | None:
    """Returns whether the worked solution `response` arrives at one of `answers`.

    Returns None if an answer is no bare number, or if `response` is no worked solution or declares its result.

    Example:
        >>> [reaches_result("3 + 4 = 7, and 7 * 2 = 14.", [answer], "") for answer in ("7", "14", "Leeds")]
        [False, True, None]
    """
    wanted = [_bare_number(answer) for answer in answers]
    if None in wanted or any(declares_result(response, answer) for answer in answers):
        return None
    result = final_result(response, question)
    return None if result is None else result in wanted


def final_result(response: str, question: str) -> str | None:
    """Returns the normalised number at which `response` arrives, or None if it is no worked solution."""
    given = set(_numbers(question))
    text = without_numbering(response)
    said = set(_numbers(text))
    if not (_CALCULATION.search(text) or (len(said & given) > 1 and said - given)):
        return None
    ends = (aside.start() for aside in _AFTERTHOUGHT.finditer(text) if set(_numbers(text[: aside.start()])) - given)
    sentences = [sentence for sentence in split_sentences(text[: next(ends, None)]) if _numbers(sentence)]
    if not sentences:
        return None
    *working, conclusion = sentences
    bold = [number for part in _BOLD.findall(conclusion) for number in _numbers(part)]
    if len(bold) == 1:
        return bold[0]
    if computed := _computed(conclusion):
        return computed[-1]

    # A number in words, as in "the two friends", is seldom the result where another one has digits.
    in_digits = _numbers(re.sub(r"[^\W\d]+", "x", conclusion))
    numbers = [number for number in _numbers(conclusion) if number in in_digits] or _numbers(conclusion)
    derived = [number for number in numbers if number not in given]
    known = {number for sentence in working for number in _numbers(sentence)}
    new = [number for number in derived if number not in known]
    repeated = [number for sentence in working for number in _computed(sentence) if number in numbers]
    return (new or repeated or derived or numbers)[-1]


def without_numbering(response: str) -> str:
    """Removes the numbers of a solution's steps, which would pass for numbers of its working."""
    return _NUMBERING.sub("", response)


def _bare_number(answer: str) -> str | None:
    """Returns the normalised number of an answer such as `18`, `$18` or `18%`, and None for any other answer."""
    found = [token for token in tokens(answer) if not token.is_symbol]
    return found[0].key if len(found) == 1 and found[0].is_number else None


def _computed(sentence: str) -> list[str]:
    """Returns the first number after each equals sign of `sentence`."""
    return [number for side in sentence.split("=")[1:] for number in _numbers(side)[:1]]


def _numbers(text: str) -> list[str]:
    return [token.key for token in tokens(text) if token.is_number]
