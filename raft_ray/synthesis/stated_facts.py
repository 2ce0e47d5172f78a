"""Finds the fact that a model's answer states, such as "yen", and whether the model is sure of it."""

import re

import regex

from raft_ray.generation.requests import Completion, Request
from raft_ray.matching.key_facts import content_words, invented_facts
from raft_ray.matching.segmentation import find_phrase, split_words
from raft_ray.matching.sentences import split_sentences

SURE = 0.5
"""The least probability with which the base must write a fact's tokens, after its own words before them."""
SHORT_ANSWER_TOKENS = 8
_FIRST_PERSON = re.compile(r"\b(?:I|AI)\b")
_SHORT_ANSWERS = {
    "Who wrote Middlemarch?": "George Eliot",
    "When did the Berlin Wall fall?": "1989",
    "What instrument did Miles Davis play?": "trumpet",
    "Where is the Alhambra?": "Granada, Spain",
}


def sure_fact(question: str, answer: Completion, short_answer: str | None = None) -> regex.Match[str] | None:
    """Returns where the answer states a fact that the model wrote with a probability of `SURE` or more.

    Args:
        short_answer: the same model's answer to `short_answer_request`. A name or number that it lacks is an aside,
            such as a year of birth in the answer to "Where did Einstein come from?". With None, any fact counts.
    """
    facts = stated_facts(question, answer)
    if short_answer is not None:
        named = set(content_words(short_answer)) - set(content_words(question))
        facts = [fact for fact in facts if named.intersection(content_words(fact))]
    places = (find_phrase(answer.text, fact) for fact in facts)
    return next((place for place in places if place and answer.probability(*place.span()) >= SURE), None)


def short_answer_request(question: str) -> Request:
    """Returns the request for a model's answer to `question` in a few words, which leave no room for an aside."""
    examples = "".join(f"Question: {asked}\nAnswer: {answer}\n\n" for asked, answer in _SHORT_ANSWERS.items())
    return Request([], text=f"{examples}Question: {question}\nAnswer:")


def stated_facts(question: str, answer: Completion) -> list[str]:
    """Returns the names and numbers that an answer's first sentence adds to the question, or its only new word.

    Example:
        >>> stated_facts("What is the currency of Japan?", Completion("The currency of Japan is the yen."))
        ['yen']
    """
    sentence = next(iter(split_sentences(answer.text)), "")
    if _FIRST_PERSON.search(sentence):  # The model speaks of itself, or declines.
        return []
    asked = set(content_words(question))
    new_words = [word for word in split_words(sentence) if not asked.issuperset(content_words(word))]
    facts = new_words if len(new_words) == 1 else invented_facts(question, re.sub(r"\([^)]*\)", "", sentence))
    return [fact for fact in facts if not (answer.truncated and answer.text.endswith(fact))]
