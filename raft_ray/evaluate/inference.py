"""Decides whether a response gives an answer, with a natural language inference (NLI) model that sees the question.

    premise:     When is it closed? It is closed on Monday and open on Tuesday.
    hypothesis:  When is it closed? Tuesday.
    statement:   Tuesday is it closed.

The hypothesis works in every language, but the model tends to accept it wherever the answer's words occur. For such a
response, its probability is averaged with that of the statement, which ties the answer to the question's verb.

A plain match needs no model. Neither does a changed number, unit, symbol or address, which NLI models overlook.
"""

import re
from itertools import pairwise
from statistics import fmean

from raft_ray.matching.faq_parts import changes_address
from raft_ray.matching.item_lists import is_item_list
from raft_ray.matching.key_facts import states
from raft_ray.matching.languages import reader_of
from raft_ray.matching.negation import ENGLISH_NEGATION, OTHER_NEGATION
from raft_ray.matching.normalise import MONTH_KEYS, is_short, reworded, token_keys, tokens
from raft_ray.matching.number_words import UNITS
from raft_ray.matching.right_answers import contains, declares_result
from raft_ray.matching.sentences import is_question, is_yes_or_no, split_sentences
from raft_ray.models.entailment import PREMISE_SENTENCES, NliModel, Relation, claims

MIN_ENTAILMENT = 0.5
"""The probability of entailment from which a response is right."""
MIN_ENTAILMENT_IF_CONTAINED = 0.35
"""The lower probability that suffices for a response with the answer's own words and no negation."""
_NEGATIONS = (ENGLISH_NEGATION, OTHER_NEGATION)
_FILLERS = ("it", "that", "there", "is", "are", "was", "were", "of", "in", "on", "at", "by", "for")
_QUESTION_WORD = re.compile(r"(?i)\b(?:how(?: many| much| long)?|what|which|who|when|where)\b")


def gives_short_answer(model: NliModel, question: str, response: str, answer: str) -> bool:
    """Returns whether `response` answers `question` with the name, number or phrase `answer`."""
    is_contained = contains(response, [answer])
    if declares_result(response, answer) or not tokens(response):
        return is_contained
    if not is_contained and (_must_be_contained(answer) or _changes_detail(answer, response)):
        return False
    is_echo = not is_contained and not is_yes_or_no(answer) and _adds_nothing(question, response, "")
    if is_echo or _is_day_of_date(question, response, answer):
        return False

    is_negated = any(len(pattern.findall(response)) > len(pattern.findall(answer)) for pattern in _NEGATIONS)
    is_affirmed = is_contained and not is_negated
    if is_affirmed and _adds_nothing(question, response, answer):
        return True
    entailment = _entailment(model, question, _excerpt(response, answer), answer, with_statement=is_contained)
    return entailment >= (MIN_ENTAILMENT_IF_CONTAINED if is_affirmed else MIN_ENTAILMENT)


def gives_prose_answer(model: NliModel, question: str, response: str, answer: str) -> bool:
    """Returns whether `response` entails every statement of `answer` and contradicts none.

    A single sentence may lean on the question: "$30 a month" is right for "The Team plan costs $30 per month."
    """
    said, wanted = claims(response), claims(answer)
    if _changes_detail("\n".join(wanted), response):
        return False
    relation = model.compare(response, answer)
    if relation is Relation.neutral and len(said) == len(wanted) == 1:
        return _entailment(model, question, response, answer) >= MIN_ENTAILMENT
    return relation is Relation.entailment


def _entailment(model: NliModel, question: str, response: str, answer: str, *, with_statement: bool = False) -> float:
    """Returns the probability that the question with `response` entails the question with `answer`."""
    asked, answer = _asking_sentence(question), answer.rstrip(".")
    hypotheses = [f"{asked} {answer}."]
    if with_statement and (word := _QUESTION_WORD.search(asked)):
        hypotheses.append(f"{asked[: word.start()]}{answer}{asked[word.end() :].rstrip('?')}.")
    return fmean(model.entailments([(f"{asked} {response}", hypothesis) for hypothesis in hypotheses]))


def _asking_sentence(message: str) -> str:
    """Returns the last question of a message, or else its last sentence. A passage would entail the answer itself."""
    sentences = split_sentences(message) or [""]
    return next(filter(is_question, reversed(sentences)), sentences[-1])


def _excerpt(response: str, answer: str) -> str:
    """Shortens a long response to its first and last sentence, and the first and last one that contain `answer`."""
    sentences = split_sentences(response)
    if len(sentences) <= PREMISE_SENTENCES:
        return response
    mentions = [sentence for sentence in sentences if contains(sentence, [answer])]
    return " ".join(dict.fromkeys([sentences[0], *mentions[:1], *mentions[-1:], sentences[-1]]))


def _adds_nothing(question: str, response: str, answer: str) -> bool:
    """Returns whether `response` is another spelling of `answer`, or adds only fillers and the question's words."""
    known = {*_keys(_asking_sentence(question)), *_keys(answer), *_FILLERS}
    return states(answer, response) or known.issuperset(_keys(response))


def _must_be_contained(answer: str) -> bool:
    """Returns whether `answer` is a list or a symbol such as `Na` or `.lv`, for which a model accepts near misses."""
    return is_item_list(answer) or (is_short(tokens(answer.lstrip("."))) and not is_yes_or_no(answer))


def _is_day_of_date(question: str, response: str, answer: str) -> bool:
    """Returns whether `response` has the number `answer` only as the day of a month that the question does not name."""
    asked = _keys(question)
    following = [after for key, after in pairwise(_keys(response)) if key == answer and key.isdigit()]
    return bool(following) and all(after in MONTH_KEYS and after not in asked for after in following)


def _changes_detail(answer: str, response: str) -> bool:
    """Returns whether `response` lacks an address of `answer`, or has another number or unit in place of an amount.

    Where both number and unit differ, as in "24 months" for "2 years", the amount may be the same.
    """
    read = reader_of(answer, response)
    wanted, said = _amounts(read(answer)), _amounts(read(response))
    return changes_address(answer, response) or any(
        bool(unit and other_unit) if number == other else unit == other_unit and not states(read(response), number)
        for number, unit in wanted - said
        for other, other_unit in said - wanted
    )


def _amounts(text: str) -> set[tuple[str, str]]:
    """Returns each number of `text` with its unit, which is empty if it has none."""
    numbers = ((key, after) for key, after in pairwise(_keys(text)) if key.lstrip("-")[:1].isdigit())
    return {(number, after if after in UNITS else "") for number, after in numbers}


def _keys(text: str) -> list[str]:
    """Returns the tokens of `text` in one spelling of dates, times and units, with an empty one at either end."""
    return reworded(token_keys(text)).split("\0")
