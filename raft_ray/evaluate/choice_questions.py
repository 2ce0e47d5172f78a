"""Tokenises the multiple-choice questions of the domain and of MMLU, and scores the choices that a model makes."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any

from raft_ray.config import DomainMetric
from raft_ray.data import Row
from raft_ray.evaluate.mmlu import LETTERS, Mmlu, lettered, scores
from raft_ray.evaluate.questions import Questions
from raft_ray.models.chat import Chat
from raft_ray.models.likelihood import Choices, Chosen, encode_pair

_BY_LETTER = "Answer with the letter of the right choice."


def encode_choices(asked: Questions, chat: Chat, mmlu_shots: Iterable[int]) -> dict[str, list[Choices]]:
    """Tokenises all multiple-choice questions, by part: `choice`, `letter`, and `N-shot` for MMLU."""
    parts = encode_domain(asked.domain, chat) if asked.choices else {}
    if asked.mmlu is not None:
        parts |= {f"{count}-shot": encode_mmlu(asked.mmlu, chat.tokenizer, count) for count in mmlu_shots}
    return parts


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


def encode_mmlu(mmlu: Mmlu, tokenizer: Any, shots: int) -> list[Choices]:
    """Tokenises each MMLU question, after `shots` solved examples, and its answer letters, as lm-eval does."""
    questions = []
    for question in mmlu.test:
        prompt, letters = mmlu.prompt(question, shots), LETTERS[: len(question.choices)]
        pairs = [encode_pair(tokenizer, prompt, f" {letter}") for letter in letters]
        questions.append(Choices(pairs[0][0], [ids for _, ids in pairs], [1] * len(pairs)))
    return questions


def choice_scores(asked: Questions, chosen: Mapping[str, Sequence[Chosen]], metric: DomainMetric) -> dict[str, Any]:
    """Returns a model's multiple-choice results, from what it has `chosen` in each part of `encode_choices`.

    `domain` has a grade for each question, by measure. `too_long` counts truncated domain questions, if accuracy is
    measured by choices. `mmlu` has the scores by number of shots.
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
    mmlu = asked.mmlu
    return {
        "domain": grades,
        "too_long": {"domain": shortened[counts]} if counts in shortened else {},
        "mmlu": mmlu
        and {
            part: scores(mmlu.test, [one.by_sum for one in some]) | {"shortened": shortened[part]}
            for part, some in chosen.items()
            if part.endswith("-shot")
        },
    }
