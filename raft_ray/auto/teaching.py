"""Decides whether a table teaches knowledge or a skill (`data.teaches`), from its questions and answers together.

Knowledge is asked for again in other words, so every row must be memorised. A skill is applied to new inputs, so the
rows are only examples. A table without any sign of a skill counts as knowledge, of which no row is held out, unless it
is a domain set (`raft_ray.auto.new_questions`). That is trained and tested like a skill.

Questions are compared by their words. Sentence embeddings would bring knowledge of their own: they place Kenya beside
Uganda, so that a table of countries and continents would look like a classification task.

Shapes: N rows.
"""

import math
import random
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import groupby
from statistics import fmean
from typing import NamedTuple

import numpy as np

from raft_ray.auto.new_questions import MIN_TRIAL_ROWS, asks_new_questions, predicts_held_out_rows
from raft_ray.config import Teaches
from raft_ray.data import Row
from raft_ray.data.answer_kinds import AnswerKind
from raft_ray.data.skill_signs import (
    ASKS,
    MANY_ROWS,
    MOST_ROWS,
    NAME_WORDS,
    SIGN_ROWS,
    is_message,
    sign_in_answers,
    sign_in_prompts,
    without_shared_text,
)
from raft_ray.matching.languages import may_be_english
from raft_ray.matching.normalise import words
from raft_ray.models.entailment import nli_model, reads

MAX_WORDINGS = 6
"""Up to this many questions with one answer may be wordings of one fact."""
MIN_PREDICTED = 0.5
"""Similar questions predict the answers if they remove this share of the errors of always giving the commonest."""
APOLOGY_ROWS = 16
"""The number of answers that an NLI model reads for apologies."""


class Teaching(NamedTuple):
    """The decision on a table, and a clause that gives the user its reason."""

    teaches: Teaches
    reason: str
    is_domain_set: bool = False
    """The rows are questions and answers of a domain, and show no sign of a task with a form of its own."""


def decide_teaching(rows: Sequence[Row], kind: AnswerKind, nli: str | None = None) -> Teaching:
    """Returns what a table teaches, given a sample of at least one of its rows and the kind of its answers.

    Args:
        nli: the NLI model that recognises replies to complaints in another language than English.
    """
    few = random.Random(0).sample(rows, min(SIGN_ROWS, len(rows)))
    questions = without_shared_text(few)
    if reason := sign_in_prompts(few, questions) or sign_in_answers(questions, [row.answer for row in few], kind):
        return Teaching(Teaches.skill, reason)
    if kind is AnswerKind.prose and _are_complaints(few[:APOLOGY_ROWS], nli):
        return Teaching(Teaches.skill, "the answers respond to messages")
    if kind is AnswerKind.labels:
        return _decide_labels(without_shared_text(rows), [row.answer for row in rows])
    return Teaching(Teaches.knowledge, "the answers cannot be worked out from the questions")


def decide_domain_set(
    sample: Sequence[Row], table: Iterable[Row], test: Sequence[Row], *, is_own: bool
) -> Teaching | None:
    """Returns the decision for a table that `decide_teaching` takes for knowledge, if it is a domain set after all.

    Args:
        sample: a sample of the rows of `table`.
        test: a sample of the user's test questions. If there are enough of them, they alone decide.
        is_own: the rows are about their owner's product. Such an FAQ is memorised unless it is large and has a test.
    """
    if is_own and len(sample) < MIN_TRIAL_ROWS:
        return None
    is_new = asks_new_questions(table, test)
    if is_new:
        return Teaching(
            Teaches.skill, "the test asks new questions, and not the rows in other words", is_domain_set=True
        )
    if is_new is None and not is_own and predicts_held_out_rows(sample):
        reason = "its long answers have much in common with rows that were held out"
        return Teaching(Teaches.skill, reason, is_domain_set=True)
    return None


def _are_complaints(rows: Sequence[Row], nli: str | None) -> bool:
    """Returns whether the prompts are messages in another language than English, and many answers apologise."""
    answers = [row.answer for row in rows]
    text = "\n".join(answers)
    if fmean(is_message(row.prompt) for row in rows) < MOST_ROWS or may_be_english(text):
        return False
    if nli is None or not reads(nli, text):
        return False
    apologies = nli_model(nli).entailments([(answer, "We are sorry.") for answer in answers])
    return fmean(probability > 0.5 for probability in apologies) >= MANY_ROWS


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
    if has_few_wordings and fmean(bool(ASKS.search(question)) for question in questions) >= 0.9:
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
