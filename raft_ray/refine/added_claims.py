"""Tells a candidate's added claims from its courtesies, and finds an added sentence where no NLI model reads it.

`raft_ray.refine.meaning` checks English texts.
"""

from __future__ import annotations

import re

from raft_ray.matching.key_facts import content_words
from raft_ray.matching.sentences import sentences_of_any_script
from raft_ray.refine.judges import Case

ADDED_CLAIM = "added_claim"
STEM_LETTERS = 5
"""Words that begin with the same letters, up to this number, count as forms of one word."""

_COURTESY = re.compile(
    r"(?i)(?:sure|certainly|of course|absolutely|no problem|hello|hi(?: there)?|good luck"
    r"|(?:that(?: is|'s) a )?(?:good|great) question|(?:I )?hope (?:this|that) helps|(?:I(?: am|'m) )?happy to help"
    r"|thank(?:s| you)(?: for (?:asking|your question))?"
    r"|(?:please )?let (?:me|us) know if you (?:have|need)[\w ]{0,40})(?:[.!,] *|$)"
    r"|(?:here|follow these)\b[\w' ]{0,60}:$"
)


def without_courtesy(sentence: str) -> str:
    """Returns `sentence` without an opening courtesy such as "Sure!", which claims nothing."""
    courtesy = _COURTESY.match(sentence)
    return sentence[courtesy.end() :] if courtesy else sentence


def adds_foreign_sentence(case: Case) -> bool:
    """Returns whether a sentence has mostly new words, and the candidate gives the gold answer without it."""
    sentences = sentences_of_any_script(case.candidate)
    if len(sentences) <= len(sentences_of_any_script(case.gold)):
        return False
    known = _stems("\n".join((case.context, case.question, case.gold, *case.right)))
    gold = _stems(case.gold)

    def is_spare(sentence: str) -> bool:
        words = _stems(sentence)
        rest = _stems(case.candidate.replace(sentence, " "))
        return len(words - known) >= max(2, 0.5 * len(words)) and len(gold & rest) >= 0.8 * len(gold)

    return any(map(is_spare, sentences))


def _stems(text: str) -> set[str]:
    return {word[:STEM_LETTERS] for word in content_words(text)}
