"""Puts a terse answer behind the words with which the original model itself begins to answer (`distill.openings`).

A student that is trained on bare answers learns to answer every short question with a bare name, and a small model
does not know its facts that way. An opening ends with the question's subject and names nothing new, so it cannot teach
anything false, as a small model's whole sentences often do.
"""

from __future__ import annotations

import re

from raft_ray.matching.faq_parts import addresses
from raft_ray.matching.key_facts import invented_facts
from raft_ray.matching.negation import negated_parts
from raft_ray.matching.segmentation import find_phrase
from raft_ray.matching.sentences import is_yes_or_no
from raft_ray.synthesis.rewording_guards import stems

OPENING_TOKENS = 14
_ASKS_WHAT = re.compile(r"(?i)(?:^|[:,] )(?:what|which|who)\b")
_COPULA = re.compile(r" (?:is|are|was|were)\b")
_NO_OPENING = re.compile(r"\bI\b|[\"*\n]|\w\w[.!?] |^(?:Yes|No)\b")


def with_opening(question: str, subject: str, own_answer: str, answer: str) -> str:
    """Turns a short correct `answer` into a sentence that begins like the model's `own_answer` to the question.

    If that has no usable beginning, the result is `SUBJECT: ANSWER.` A Yes, a No and an address stay as they are.

    Example:
        >>> with_opening("What is the capital of Iowa?", "Iowa", "The capital of Iowa is Ames.", "Des Moines")
        'The capital of Iowa is Des Moines.'
        >>> with_opening("Where did Ada Byron live?", "Ada Byron", "I am sorry, but", "London")
        'Ada Byron: London.'
    """
    if is_yes_or_no(answer) or addresses(answer):
        return answer
    opening, link = subject, ":"
    if found := find_phrase(own_answer, subject, ignore_case=True):
        own = own_answer[: found.end()].lstrip()
        if _states_nothing(question, own):
            opening = own
            # "Ada Byron is London" would be false, so the verb stays only if the question is "what is OPENING?".
            copula = _COPULA.match(own_answer, found.end())
            if (
                copula
                and _ASKS_WHAT.search(question)
                and question.rstrip("?. ").lower().endswith(f"{copula[0]} {own}".lower())
            ):
                link = copula[0]
    return f"{opening}{link} {answer}{'.' if answer[-1:].isalnum() else ''}"


def _states_nothing(question: str, opening: str) -> bool:
    """Returns whether the start of an answer, such as "The capital of Iowa", only restates the question."""
    if _NO_OPENING.search(opening) or negated_parts(opening) or invented_facts(question, opening):
        return False
    new_words = set(stems(opening)) - set(stems(question))
    return not new_words or (len(new_words) == 1 and opening.startswith("The ") and not _COPULA.search(opening))
