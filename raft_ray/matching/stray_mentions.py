"""Removes the phrases in which a response has the words of a short answer without giving that answer.

| answer | stray mention |
|---|---|
| yes, no, true or false | `I have no idea`, `at no charge`, `whether that is true` |
| a number | the bound of a scale: `3 out of 5`, `on a scale of 1 to 5` |

Denials are found by `raft_ray.matching.negation` and by the NLI model (`raft_ray.evaluate.grading`).
"""

from __future__ import annotations

import re

from raft_ray.matching.negation import OPPOSITES
from raft_ray.matching.normalise import tokens
from raft_ray.matching.number_words import SAME, in_digits

_NO_VERDICT = re.compile(
    r"""(?ix)
      \bno[ -](?:idea|clue|one|information|comment|answer|problem(?!\ \w)|worries|way\ (?:to|of)
        |(?:lo\ )?sé|tengo\ ni)\b
    | (?:\b(?:have|has|had|is|are|was|were|be|at|with|of|in|by|sees?|needs?|makes?)|['’](?:s|ve))
        \ no(?=\ (?!(?:because|since|as|and|but|for|in|if|to|here|unless|given|based|according)\b)\w)
    | \b(?:whether|if)\ (?:[\w'’]+\ ){1,4}(?:yes|no|true|false)\b
    | (?:\bcannot|n['’]t)\ say\ (?:yes|no)\b(?!\ or\b)
    """
)
_SCALE_BOUND = re.compile(
    r"""(?ix)
      \bout\ of\ (?:a\ (?:possible|maximum\ of)\ )?\d+(?:[.,]\d+)*
    | (?:(?<=\d)|(?<=\d\ stars))\ (?:of|von|sur|de|su|van|из)\ \d+(?:[.,]\d+)*
    | \bscale\ (?:of|from)\ \d+(?:(?:\ to\ |\ ?[-–]\ ?)\d+)
    | \b\d{1,3}(?:(?:[ -]to[ -]|[-–])\d+|[ -](?:point|star))\ scale\b
    """
)
_REMOVED = " … "


def without_stray_mentions(response: str, answer: str) -> str:
    """Returns `response` without the phrases that could be mistaken for `answer`.

    Example:
        >>> "5" in without_stray_mentions("3 out of 5", "5")
        False
    """
    wanted = tokens(answer)
    if len(wanted) == 1 and any(wanted[0].key in pair for pair in OPPOSITES):
        return _NO_VERDICT.sub(_REMOVED, response)
    is_count = 1 <= len(wanted) <= 2 and (wanted[0].is_number or wanted[0].key.isdigit())
    return _without_scales(response) if is_count else response


def _without_scales(response: str) -> str:
    """Removes the bounds of scales, unless they are the only numbers, as in `It is marked out of 20`."""
    digits = re.sub(r"[A-Za-z]+", lambda word: _as_digits(word[0]), in_digits(response))
    rest, count = _SCALE_BOUND.subn("", digits)
    return rest if count and any(map(str.isdigit, rest)) else response


def _as_digits(word: str) -> str:
    value = SAME.get(word.lower(), "")
    return value if value.isdigit() else word
