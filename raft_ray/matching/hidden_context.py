"""Finds where a response speaks of a context that its user cannot see, or of having been told the answer.

A model that writes with the answer in view (stage 1), or learns from a teacher that has it in view (stage 2), picks up
phrases such as "Based on the reference knowledge provided". Whether a phrase gives a context away depends on the chat:

| the response speaks of | which is in order if the chat |
|---|---|
| a reference, a hint or background knowledge | has one of these words |
| a given answer, or having been told the answer | offers an answer or a solution |
| a passage, a text or provided information | has one of these words, or states something besides asking |

The phrases are English, as are the prompts that show the answer.
"""

import re

from raft_ray.matching.normalise import count_words
from raft_ray.matching.sentences import split_sentences

MIN_PASSAGE_WORDS = 20
"""A chat of a single sentence counts as a passage from this many words on."""


def _any_phrase(*phrases: str) -> re.Pattern[str]:
    return re.compile(rf"(?i)\b(?:{'|'.join(phrases)})\b")


_CITING = r"(?:based (?:up)?on|according to|as per|(?:as )?(?:stated|mentioned|described|shown|given|provided) in)"
_LEAD = rf"(?:(?:{_CITING}|from|using) )?(?:the|this|your)"
_GIVEN = r"(?:provided|given|supplied)"
_WAS_GIVEN = r"(?:(?:that )?(?:you(?:'ve| have)? (?:provided|gave|given|shared)|provided(?! by)|given above))"
_CLAUSE_ENDS = r"(?= ?[,.:;]|\Z)"
_SAYS = r"(?:says|states|mentions|indicates|suggests|does not (?:say|state|mention|specify))"
_ANSWER = r"(?:answer|solution)"
_SOURCE = r"(?:information|context|text|passage|document|excerpt)"

_REFERENCE = _any_phrase(
    rf"(?:{_LEAD} (?:{_GIVEN} )?)?(?:background )?reference (?:knowledge|information|{_ANSWER})(?: {_WAS_GIVEN})?",
    rf"{_LEAD} (?:reference|hint|background)(?: knowledge| information| material| text)? (?:{_WAS_GIVEN}|{_SAYS})",
    rf"{_LEAD} {_GIVEN} (?:(?:reference|hint){_CLAUSE_ENDS}|(?:reference|background) (?:knowledge|{_SOURCE}|material))",
    rf"{_CITING} (?:the|this|your) (?:reference|hint|background)(?: knowledge| {_SOURCE}| material)?{_CLAUSE_ENDS}",
)
_TOLD_ANSWER = _any_phrase(
    rf"{_LEAD} (?:{_GIVEN}|stated|gold) (?:correct |right )?answer(?! (?:choices|options))",
    rf"{_LEAD} (?:provided|example|sample) (?:solution|response)",
    rf"{_LEAD} (?:correct |right )?{_ANSWER} (?:{_WAS_GIVEN}|given{_CLAUSE_ENDS})",
    rf"(?:matches|agrees with|confirms) the (?:expected|known|correct|right) {_ANSWER}",
    rf"(?:as )?you(?:'ve| have)? (?:said|mentioned|stated|told me|pointed out)(?=[^.\n]{{0,40}}\b{_ANSWER}\b)",
    rf"(?:I was|I am|I'm|we were|we are|we're) (?:told|given)(?= (?:that )?the (?:correct |right |final )?{_ANSWER}\b)",
    rf"(?:given|since we know) that the (?:correct |right |final )?{_ANSWER} is",
)
_PASSAGE = _any_phrase(
    rf"{_LEAD} (?:{_GIVEN}|above) {_SOURCE}",
    rf"{_LEAD} {_SOURCE} (?:{_WAS_GIVEN}|{_SAYS}|(?:given|above){_CLAUSE_ENDS})",
    rf"{_CITING} (?:the|this) (?:text|passage|document|excerpt|context){_CLAUSE_ENDS}",
)

_NAMES_REFERENCE = _any_phrase(r"references?|hints?|background")
_OFFERS_ANSWER = _any_phrase(
    rf"(?:{_ANSWER}|response)(?: is| was|(?=:\s*\w))",
    rf"(?:my|this|her|his|their|following|{_GIVEN}|stated|gold|example|sample) (?:{_ANSWER}|response)",
)
_NAMES_SOURCE = _any_phrase(rf"{_SOURCE}s?")


def hidden_context_spans(response: str, chat: str = "") -> list[tuple[int, int]]:
    """Returns the start and end offsets of the phrases in `response` that refer to something which `chat` lacks.

    Args:
        chat: the text of all messages that the user can see, without the response.

    Example:
        >>> hidden_context_spans("It is 4, which matches the given answer.", "What is 2 + 2?")
        [(23, 39)]
    """
    spans: list[tuple[int, int]] = []
    for phrases, is_in_order in (
        (_REFERENCE, _NAMES_REFERENCE.search),
        (_TOLD_ANSWER, _OFFERS_ANSWER.search),
        (_PASSAGE, _has_passage),
    ):
        found = [match.span() for match in phrases.finditer(response)]
        if found and not is_in_order(chat):
            spans += found
    return sorted(spans)


def speaks_of_hidden_context(response: str, chat: str = "") -> bool:
    """Returns whether `response` refers to a reference, a given answer or a passage which `chat` lacks.

    Example:
        >>> speaks_of_hidden_context("According to the passage, in Leeds.", "Where is the mill?")
        True
        >>> speaks_of_hidden_context("According to the passage, in Leeds.", "The mill is in Leeds. Where is it?")
        False
    """
    return bool(hidden_context_spans(response, chat))


def _has_passage(chat: str) -> bool:
    return bool(_NAMES_SOURCE.search(chat)) or len(split_sentences(chat)) > 1 or count_words(chat) >= MIN_PASSAGE_WORDS
