"""Decides whether a table teaches knowledge or a skill (`data.teaches`), from its questions and answers together.

Knowledge is asked for again in other words, so every row must be memorised. A skill is applied to new inputs, so the
rows are only examples. A table without any sign of a skill counts as knowledge, of which no row is held out.

Questions are compared by their words. Sentence embeddings would bring knowledge of their own: they place Kenya beside
Uganda, so that a table of countries and continents would look like a classification task.

Shapes: N rows.
"""

from __future__ import annotations

import math
import random
import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import groupby
from statistics import fmean, median
from typing import NamedTuple

import numpy as np

from raft_ray.config import Teaches
from raft_ray.data import Row
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.data.chats.tools import has_tools
from raft_ray.matching.languages import language_of, likelihoods, may_be_english
from raft_ray.matching.normalise import count_words, words
from raft_ray.matching.options import offered
from raft_ray.matching.sentences import closing_mark, split_sentences
from raft_ray.models.entailment import nli_model, reads

SIGN_ROWS = 200
"""The number of rows that are searched for signs of a skill."""
MANY_ROWS = 0.3
"""The share of rows from which a sign counts that tables of knowledge hardly ever show, such as a passage."""
MOST_ROWS = 0.6
"""The share of rows from which any other sign counts."""
PASSAGE_WORDS = 40
"""A longer question carries its own input."""
NAME_WORDS = 4
"""The most words of a name or a term."""
COPIED_SHARE = 0.75
"""An answer is drawn from its prompt if the prompt has this share of its words."""
MAX_WORDINGS = 6
"""Up to this many questions with one answer may be wordings of one fact."""
MIN_MESSAGES = 50
"""A smaller table of statements and replies is taken for a list of known problems and their fixes."""
MIN_PREDICTED = 0.5
"""Similar questions predict the answers if they remove this share of the errors of always giving the commonest."""
LANGUAGE_ROWS = 40
TITLE_WORDS = 10
APOLOGY_ROWS = 16
"""The number of answers that an NLI model reads for apologies."""

_ASKS = re.compile(
    r"(?i)[?？؟]\W*$|か。?$|^\W*(?:wh(?:at|ich|o|om|ose|en|ere|y)|how|is|are|do|does|did|can"
    r"|tell me|name|define|describe|explain|list|state|give)\b"
)
_TASK = re.compile(
    r"(?i)^\W*(?:please |(?:can|could) you )?(?:translate|summari[sz]e|(?:re)?write|rephrase|paraphrase|classify"
    r"|categori[sz]e|extract|simplify|compose|draft|suggest|brainstorm|calculate|compute|come up"
    r"|give (?:me )?(?:an?|some|two|three|five|\d+)"
    r"|(?P<also_in_titles>convert|correct|fix|edit|generate|create|design|solve|sort|reverse|make))\b"
)
_LEAD_IN = re.compile(r"[^\n]+?(?::\s|：|\n)\s*")
_NUMBER = re.compile(r"\d+(?:[.,]\d+)*")
_ARITHMETIC = re.compile(r"\d(?: ?[+*×÷=^] ?| (?:[-−/]|plus|minus|times|divided by) |% of )[$(]?\d")
_ASKS_AMOUNT = re.compile(r"(?i)\bhow (?:many|much|long|far|old)\b")
_COURTESY = re.compile(r"(?i)\b(?:sorry|apologi[sz]e|I understand|I(?:'ll| will|'ve| have)|let me)\b")


class Teaching(NamedTuple):
    """The decision on a table, and a clause that gives the user its reason."""

    teaches: Teaches
    reason: str


def decide_teaching(rows: Sequence[Row], kind: AnswerKind, nli: str | None = None) -> Teaching:
    """Returns what a table teaches, given a sample of at least one of its rows and the kind of its answers.

    Args:
        nli: the NLI model that recognises replies to complaints in another language than English.
    """
    few = random.Random(0).sample(rows, min(SIGN_ROWS, len(rows)))
    questions = _without_shared_text(few)
    if reason := _sign_in_prompts(few, questions) or _sign_in_answers(questions, [row.answer for row in few], kind):
        return Teaching(Teaches.skill, reason)
    if kind is AnswerKind.prose and _are_complaints(few[:APOLOGY_ROWS], nli):
        return Teaching(Teaches.skill, "the answers respond to messages")
    if kind is AnswerKind.labels:
        return _decide_labels(_without_shared_text(rows), [row.answer for row in rows])
    return Teaching(Teaches.knowledge, "the answers cannot be worked out from the questions")


def _without_shared_text(rows: Sequence[Row]) -> list[str]:
    """Removes the lines and the lead-in, such as `Question:`, that most of the prompts have in common."""
    prompts = [row.prompt.strip() for row in rows]
    least = max(2, MOST_ROWS * len(prompts))
    uses = Counter(line for prompt in prompts for line in set(prompt.splitlines()))
    prompts = ["\n".join(line for line in prompt.splitlines() if uses[line] < least) or prompt for prompt in prompts]
    lead_ins = Counter(found[0] for prompt in prompts if (found := _LEAD_IN.match(prompt)))
    shared = next((text for text, count in lead_ins.items() if count >= least), "")
    return [prompt.removeprefix(shared).strip() for prompt in prompts]


def _sign_in_prompts(rows: Sequence[Row], questions: list[str]) -> str | None:
    if fmean(map(_is_conversation, rows)) >= MANY_ROWS:
        return "the rows are conversations"
    if fmean(bool(offered(row.prompt, row.answers)) for row in rows) >= MOST_ROWS:
        return "the answers are picked from given choices"
    if fmean("\n" in question or count_words(question) > PASSAGE_WORDS for question in questions) >= MANY_ROWS:
        return "the prompts carry an input or a passage"
    if fmean(_is_task(row.prompt) for row in rows) >= MANY_ROWS:
        return "the prompts are tasks to carry out"
    instructed = (row.prompt.strip() != text and _is_statement(text) for row, text in zip(rows, questions, strict=True))
    if fmean(instructed) >= MOST_ROWS:
        return "one instruction is applied to many texts"
    return None


def _sign_in_answers(questions: list[str], answers: list[str], kind: AnswerKind) -> str | None:
    if kind is AnswerKind.formal:
        return "the answers are code, formulas or worked solutions"
    if fmean(map(_is_calculated, questions, answers)) >= MOST_ROWS:
        return "the answers are calculated from the questions"
    if fmean(map(_is_copied, questions, answers)) >= MOST_ROWS:
        return "the answers are drawn from the prompts"
    if kind is AnswerKind.labels:
        return None
    if _is_translation(questions, answers):
        return "the answers are translations"
    if kind is AnswerKind.prose and _are_replies(questions, answers):
        return "the answers respond to messages"
    return None


def _are_replies(questions: list[str], answers: list[str]) -> bool:
    """Tells an agent's replies from a list of known problems, each of which has a fix that no other row teaches."""
    if _have_own_numbers(questions, answers):
        return False
    courteous = fmean(bool(_COURTESY.search(answer)) for answer in answers)
    has_messages = len(questions) >= MIN_MESSAGES and fmean(map(_is_message, questions)) >= MOST_ROWS
    recur = 2 * len(set(answers)) <= len(answers)
    return courteous >= MOST_ROWS or (has_messages and (recur or courteous >= MANY_ROWS))


def _have_own_numbers(questions: list[str], answers: list[str]) -> bool:
    """Returns whether many answers state a number that neither their question nor another answer has."""
    added = [
        set(_NUMBER.findall(answer)) - set(_NUMBER.findall(question))
        for question, answer in zip(questions, answers, strict=True)
    ]
    uses = Counter(number for numbers in added for number in numbers)
    return fmean(any(uses[number] == 1 for number in numbers) for numbers in added) >= MANY_ROWS


def _are_complaints(rows: Sequence[Row], nli: str | None) -> bool:
    """Returns whether the prompts are messages in another language than English, and many answers apologise."""
    answers = [row.answer for row in rows]
    text = "\n".join(answers)
    if fmean(_is_message(row.prompt) for row in rows) < MOST_ROWS or may_be_english(text):
        return False
    if nli is None or not reads(nli, text):
        return False
    apologies = nli_model(nli).entailments([(answer, "We are sorry.") for answer in answers])
    return fmean(probability > 0.5 for probability in apologies) >= MANY_ROWS


def _is_task(prompt: str) -> bool:
    found = _TASK.match(prompt)
    return found is not None and not (found["also_in_titles"] and _is_title(prompt))


def _is_title(text: str) -> bool:
    """Returns whether `text` has the form of a help page's title, such as `Create an account`."""
    is_one_phrase = not closing_mark(text) and len(split_sentences(text)) == 1 and ":" not in text
    return is_one_phrase and count_words(text) <= TITLE_WORDS and not text[:1].islower()


def _is_message(text: str) -> bool:
    return _is_statement(text) and not _is_title(text)


def _is_conversation(row: Row) -> bool:
    return has_tools(row.messages) or sum(message["role"] == "user" for message in row.messages) > 1


def _is_statement(text: str) -> bool:
    """Returns whether `text` opens with a sentence that asks for nothing. A bare name or term is no statement."""
    return count_words(text) > NAME_WORDS and not _ASKS.search(next(iter(split_sentences(text)), text))


def _is_calculated(question: str, answer: str) -> bool:
    if len(_NUMBER.findall(question)) < 2 or not _NUMBER.search(answer):
        return False
    is_amount = answer_kind(answer) is not AnswerKind.prose or bool(_ASKS_AMOUNT.search(question))
    return bool(_ARITHMETIC.search(f"{question}\n{answer}")) or (is_amount and _is_statement(question))


def _is_copied(question: str, answer: str) -> bool:
    given = set(words(question.lower()))
    copied = [word in given for word in words(answer.lower())]
    # "The capital of Peru is Lima" repeats most of its question, and the one new word is the fact.
    return bool(copied) and fmean(copied) >= (1 if _ASKS.search(question) else COPIED_SHARE)


def _is_translation(questions: list[str], answers: list[str]) -> bool:
    """Returns whether the answers are sentences like their prompts, but in another language. A glossary is not."""
    if median(map(count_words, questions)) < 3 or median(map(count_words, answers)) < 3:
        return False
    if fmean(answer.istitle() for answer in answers) >= MOST_ROWS:
        return False  # The answers are names.
    pairs = zip(questions, answers, strict=True)
    if fmean(bool(_ASKS.search(question)) and not _ASKS.search(answer) for question, answer in pairs) >= MOST_ROWS:
        return False
    source, target = ("\n".join(texts[:LANGUAGE_ROWS]) for texts in (questions, answers))
    return bool(likelihoods(source) and likelihoods(target)) and language_of(source) != language_of(target)


def _decide_labels(questions: list[str], answers: list[str]) -> Teaching:
    """Tells the classes of a classification task from facts that share their answers."""
    texts = [words(question.lower()) for question in questions]
    uses = Counter(word for text in texts for word in set(text))
    rare = {word for word, count in uses.items() if count < math.sqrt(len(texts))}
    if _fill_templates(questions, texts, rare):
        if _neighbours_predict(texts, answers, rare):
            return Teaching(Teaches.skill, "similar questions have the same label")
        return Teaching(Teaches.knowledge, "answers recur, but similar questions do not predict them")
    distinct = len(set(answers))
    has_few_wordings = len(answers) / distinct <= min(MAX_WORDINGS, distinct)
    if has_few_wordings and fmean(bool(_ASKS.search(question)) for question in questions) >= 0.9:
        return Teaching(Teaches.knowledge, "each answer is asked for in a few wordings")
    return Teaching(Teaches.skill, "many different texts have the same label")


def _fill_templates(questions: list[str], texts: list[list[str]], rare: set[str]) -> bool:
    """Returns whether most questions put a short subject, made of `rare` words, into a recurring form or stand bare."""
    templates: Counter[tuple[str, ...]] = Counter()
    for question, text in zip(questions, texts, strict=True):
        is_name = question.istitle() or len(text) == 1
        if sum(word in rare for word in text) <= NAME_WORDS and (is_name or not rare.issuperset(text)):
            templates[tuple(word for word, _ in groupby("" if word in rare else word for word in text))] += 1
    return sum(count for count in templates.values() if count >= math.sqrt(len(texts))) >= MOST_ROWS * len(texts)


def _neighbours_predict(texts: list[list[str]], answers: list[str], rare: set[str]) -> bool:
    """Returns whether the nearest question about another subject tends to have the same answer.

    Nearness is the number of shared words, each weighted by its inverse document frequency. Questions with the same
    `rare` words have the same subject, and would only give each other's fact away.
    """
    rows_with: dict[str, list[int]] = defaultdict(list)
    rows_about: dict[frozenset[str], list[int]] = defaultdict(list)
    for index, text in enumerate(texts):
        rows_about[frozenset(rare.intersection(text) or text)].append(index)
        for word in dict.fromkeys(text):
            rows_with[word].append(index)
    nearness_NN = np.zeros((len(texts), len(texts)))
    for indices in rows_with.values():
        nearness_NN[np.ix_(indices, indices)] += math.log(len(texts) / len(indices))
    for indices in rows_about.values():
        nearness_NN[np.ix_(indices, indices)] = -1
    nearest_NN = nearness_NN == nearness_NN.max(axis=1, keepdims=True)
    _, labels_N, counts = np.unique(answers, return_inverse=True, return_counts=True)
    agreeing_N = (nearest_NN & (labels_N[:, None] == labels_N)).sum(axis=1) / nearest_NN.sum(axis=1)
    chance = counts.max() / len(texts)
    return bool(agreeing_N.mean() - chance >= MIN_PREDICTED * (1 - chance))
