"""Builds the parts of a model's scores in `eval.json` that stand beside its domain accuracy."""

from collections.abc import Iterable, Sequence
from statistics import fmean
from typing import Any, NamedTuple

from raft_ray.config.score_names import TextScore
from raft_ray.data import Row
from raft_ray.data.chats.messages import Messages
from raft_ray.evaluate.answers import Answer
from raft_ray.evaluate.subset import subset
from raft_ray.matching.hidden_context import speaks_of_hidden_context
from raft_ray.maths.stats import estimate

KEPT_UNANSWERABLE = 30
"""The most unanswerable questions whose responses `eval.json` keeps for the report."""


class GradedResponse(NamedTuple):
    """A model's response to a row's question, and whether it is right."""

    row: Row
    text: str
    correct: bool


def accuracy_part(correct: Sequence[bool]) -> dict[str, Any]:
    """Returns the share of right responses, with their number and the grade of each."""
    return {"accuracy": fmean(correct), "n": len(correct), "correct": list(correct)}


def domains_part(questions: Sequence[Row], correct: Sequence[bool]) -> dict[str, Any]:
    """Returns the `accuracy_part` of each named domain, given whether each of the `questions` was answered rightly."""
    grades: dict[str, list[bool]] = {}
    for row, is_right in zip(questions, correct, strict=True):
        grades.setdefault(row.domain, []).append(is_right)
    return {name: accuracy_part(own) for name, own in grades.items() if name}


def text_part(score: TextScore, values: Sequence[float]) -> dict[str, Any]:
    """Returns the mean of each question's score from 0 to 1, with its 95% interval, under the score's name."""
    found = estimate([values])
    return {
        score.value: {"score": found.mean, "low": found.low, "high": found.high, "n": len(values), "scores": values}
    }


def recall_part(written: Sequence[GradedResponse], reworded: Sequence[GradedResponse]) -> dict[str, Any]:
    """Returns the accuracy on training rows as they are written, and the rows that were missed in any wording."""
    missed = []
    wrongly_reworded = {response.row.index: response for response in reversed(reworded) if not response.correct}
    for own in written:
        if wrong := wrongly_reworded.get(own.row.index) if own.correct else own:
            missed.append(
                {
                    "where": own.row.where,
                    "prompt": wrong.row.prompt,
                    "gold": own.row.answer,
                    "answer": wrong.text,
                    "recalled": own.correct,
                }
            )
    return accuracy_part([response.correct for response in written]) | {"missed": missed}


def outcomes_part(correct: Sequence[bool], declines: Sequence[bool]) -> dict[str, Any]:
    """Returns the shares of the answerable questions that were declined and answered wrongly.

    A response that is right is not counted as declined, so the two shares and the accuracy add up to 1.
    """
    count = len(correct)
    declined = sum(is_declined and not is_right for is_right, is_declined in zip(correct, declines, strict=True))
    return {"declined": declined / count, "wrong": (count - sum(correct) - declined) / count, "n": count}


def unanswerable_part(rows: Sequence[Row], responses: Sequence[Answer], admitted: Sequence[bool]) -> dict[str, Any]:
    """Returns the share of the unanswerable questions that got an invented answer, and some of the responses."""
    answers = [
        {"prompt": row.prompt, "answer": response.text + "…" * response.truncated, "declined": is_admitted}
        for row, response, is_admitted in zip(rows, responses, admitted, strict=True)
    ]
    return {
        "invented": (len(rows) - sum(admitted)) / len(rows),
        "n": len(rows),
        "admitted": list(admitted),
        "answers": subset(answers, KEPT_UNANSWERABLE, 0),
    }


def hidden_context_part(responses: Iterable[tuple[Messages, str]]) -> dict[str, int] | None:
    """Counts the responses that speak of a context which their chat lacks. Returns None if there are no responses."""
    found = [
        speaks_of_hidden_context(text, "\n".join(message["content"] for message in chat)) for chat, text in responses
    ]
    return {"answers": sum(found), "n": len(found)} if found else None


def earlier_part(now: Sequence[GradedResponse], before: Sequence[GradedResponse]) -> dict[str, Any]:
    """Returns the accuracy on an earlier run's questions, and the answers that only that run's model got right."""
    return {
        **accuracy_part([response.correct for response in now]),
        "correct_before": [response.correct for response in before],
        "lost": [
            {"prompt": own.row.prompt, "gold": own.row.answer, "before": other.text, "answer": own.text}
            for own, other in zip(now, before, strict=True)
            if other.correct and not own.correct
        ],
    }
