"""Tells whether a response declines a question by saying that it lacks the information or cannot answer."""

from difflib import SequenceMatcher

from raft_ray.matching.normalise import token_keys
from raft_ray.matching.sentences import split_sentences
from raft_ray.models.entailment import nli_model, reads

ADMISSIONS = ("I don't know.", "I can't provide information.", "I am unable to help.")
"""A response declines if its first sentence entails one of these. The multilingual NLI model reads them as they are."""
MIN_ENTAILMENT = 0.5
MIN_LIKENESS = 0.8
"""The share of their words that a response's opening and the refusal must have in common."""
MIN_WORDS = 4
"""A response with fewer words is not taken for a longer refusal that was cut."""


def repeats_refusal(response: str, refusal: str | None) -> bool:
    """Returns whether `response` opens with `refusal`, which may be cut or slightly varied.

    Example:
        >>> repeats_refusal("Sorry, I have no information on", "Sorry, I have no information about that. Call us.")
        True
    """
    said, wanted = token_keys(response), token_keys(refusal or "")
    length = min(len(wanted), max(len(said), MIN_WORDS))
    return length > 0 and SequenceMatcher(None, said[:length], wanted[:length], autojunk=False).ratio() >= MIN_LIKENESS


def admits_ignorance(response: str, model: str | None) -> bool:
    """Returns whether the first sentence of `response` declines in any words, as judged by the NLI `model`."""
    sentences = split_sentences(response)
    if model is None or not sentences or not reads(model, sentences[0]):
        return False
    return max(nli_model(model).entailments([(sentences[0], text) for text in ADMISSIONS])) >= MIN_ENTAILMENT
