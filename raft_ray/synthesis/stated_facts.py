"""Finds the fact that a model's answer states, such as "yen", and whether the model is sure of it."""

from __future__ import annotations

import re

from raft_ray.matching.sentences import split_sentences
from raft_ray.refine.generation import Completion
from raft_ray.refine.key_facts import content_words, invented_facts

SURE = 0.5
"""The least probability with which the base must write a fact's tokens, after its own words before them."""
_FIRST_PERSON = re.compile(r"\b(?:I|AI)\b")


def stated_fact(question: str, answer: Completion) -> str | None:
    """Returns the first name or number that an answer's first sentence adds to the question, or its only new word.

    Example:
        >>> stated_fact("What is the currency of Japan?", Completion("The currency of Japan is the yen."))
        'yen'
    """
    sentence = next(iter(split_sentences(answer.text)), "")
    if _FIRST_PERSON.search(sentence):  # The model speaks of itself, or declines.
        return None
    asked = set(content_words(question))
    new_words = [word for word in re.findall(r"\w+", sentence) if not asked.issuperset(content_words(word))]
    facts = new_words if len(new_words) == 1 else invented_facts(question, re.sub(r"\([^)]*\)", "", sentence))
    if not facts or (answer.truncated and answer.text.endswith(facts[0])):
        return None
    return facts[0]


def sure_fact(question: str, answer: Completion) -> re.Match[str] | None:
    """Returns where the answer states its fact, if the model wrote that with a probability of `SURE` or more."""
    fact = stated_fact(question, answer)
    found = re.search(rf"(?<!\w){re.escape(fact)}(?!\w)", answer.text) if fact else None
    return found if found and answer.probability(*found.span()) >= SURE else None
