"""Builds the parts `text`, `recall` and `earlier` of a model's scores in `eval.json`, beside its domain accuracy."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import fmean
from typing import Any, NamedTuple

from raft_ray.data import Row
from raft_ray.evaluate.text_scores import TextScore
from raft_ray.stats import estimate


class GradedResponse(NamedTuple):
    """A model's response to a row's question, and whether it is right."""

    row: Row
    text: str
    correct: bool


def text_part(score: TextScore, values: Sequence[float]) -> dict[str, Any]:
    """Returns the mean of each question's score from 0 to 1, with its 95% interval, under the score's name."""
    found = estimate([values])
    return {
        score.value: {"score": found.mean, "low": found.low, "high": found.high, "n": len(values), "scores": values}
    }


def recall_part(written: Sequence[GradedResponse], reworded: Sequence[GradedResponse]) -> dict[str, Any]:
    """Returns the accuracy on training rows as they are written, and the rows that were missed in either wording."""
    missed = []
    for own, other in zip(written, reworded, strict=True):
        if wrong := next((response for response in (own, other) if not response.correct), None):
            missed.append(
                {
                    "where": own.row.where,
                    "prompt": wrong.row.prompt,
                    "gold": own.row.answer,
                    "answer": wrong.text,
                    "recalled": own.correct,
                }
            )
    correct = [response.correct for response in written]
    return {"accuracy": fmean(correct), "n": len(correct), "correct": correct, "missed": missed}


def earlier_part(now: Sequence[GradedResponse], before: Sequence[GradedResponse]) -> dict[str, Any]:
    """Returns the accuracy on an earlier run's questions, and the answers that only that run's model got right."""
    correct = [response.correct for response in now]
    return {
        "accuracy": fmean(correct),
        "n": len(correct),
        "correct": correct,
        "correct_before": [response.correct for response in before],
        "lost": [
            {"prompt": own.row.prompt, "gold": own.row.answer, "before": other.text, "answer": own.text}
            for own, other in zip(now, before, strict=True)
            if other.correct and not own.correct
        ],
    }
