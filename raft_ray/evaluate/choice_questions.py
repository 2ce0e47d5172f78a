"""Tokenises the domain's multiple-choice questions, and scores the choices that a model makes."""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any

from raft_ray.config import DomainMetric
from raft_ray.data import Row
from raft_ray.evaluate.questions import Questions
from raft_ray.models.chat import Chat
from raft_ray.models.likelihood import Choices, Chosen

LETTERS = "ABCDEFGHIJ"
_BY_LETTER = "Answer with the letter of the right choice."


def lettered(question: str, choices: Sequence[str]) -> str:
    """Returns the question with its choices, a line each, behind letters."""
    return "\n".join([question, *(f"{letter}. {choice}" for letter, choice in zip(LETTERS, choices, strict=False))])


def encode_domain(rows: Sequence[Row], chat: Chat) -> dict[str, list[Choices]]:
    """Tokenises the domain's multiple-choice questions in two formats.

    In `choice` the answers are the choices' texts. In `letter` they are letters; it needs a letter for every choice.
    """
    parts: dict[str, list[Choices]] = {"choice": [], "letter": []}
    if any(len(row.choices or []) > len(LETTERS) for row in rows):
        del parts["letter"]
    for row in rows:
        assert row.choices is not None
        question = row.prompt.removesuffix(lettered("", row.choices))
        asked = f"{lettered(question, row.choices)}\n{_BY_LETTER}"
        read = {
            "choice": (row.messages, row.choices),
            "letter": ([*row.messages[:-1], {"role": "user", "content": asked}], LETTERS[: len(row.choices)]),
        }
        for part, questions in parts.items():
            messages, texts = read[part]
            turns = [chat.turn(messages, text) for text in texts]
            # Like lm-eval, drop the end-of-turn token, unless a choice is a prefix of another: `10` could then
            # never be more likely than `1`.
            ids = [turn[:-1] for turn in turns]
            nested = any(len(one) < len(other) and one == other[: len(one)] for one, other in pairwise(sorted(ids)))
            questions.append(Choices(chat.prompt(messages), turns if nested else ids, [*map(len, texts)]))
    return parts


def choice_scores(asked: Questions, chosen: Mapping[str, Sequence[Chosen]], metric: DomainMetric) -> dict[str, Any]:
    """Returns a model's multiple-choice results, from what it has `chosen` in each part of `encode_domain`.

    `domain` has a grade for each question, by measure. `too_long` counts truncated domain questions, if accuracy is
    measured by choices.
    """
    measures = {
        "choice": ("choice", "by_sum"),
        "choice_norm": ("choice", "by_length"),
        "letter": ("letter", "by_sum"),
    }
    grades = {
        measure: [
            not one.shortened and (row.choices or [])[getattr(one, by)] in row.answers
            for one, row in zip(chosen[part], asked.domain, strict=True)
        ]
        for measure, (part, by) in measures.items()
        if part in chosen
    }
    shortened = {part: sum(one.shortened for one in some) for part, some in chosen.items()}
    counts = "choice" if metric is DomainMetric.auto else metric.value
    return {
        "domain": grades,
        "too_long": {"domain": shortened[counts]} if counts in shortened else {},
    }
