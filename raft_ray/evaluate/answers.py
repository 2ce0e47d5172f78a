"""Holds a model's answers and measures their length, which often collapses when fine-tuning damages a model."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean, median

from raft_ray.matching.normalise import count_words


@dataclass(frozen=True)
class Answer:
    """A model's answer to one question. If the prompt does not fit the context, it is empty and counts as wrong."""

    text: str = ""
    token_ids: list[int] = field(default_factory=list)
    truncated: bool = False
    correct: bool = False
    """Whether the answer is right. Only set if it is graded immediately, as during training."""
    text_value: float = 0.0
    """Its partial credit from 0 to 1, if it is graded immediately and the questions have a text score."""


def answer_lengths(answers: Sequence[Answer]) -> dict[str, float | int]:
    """Returns the answers' length statistics in words (`count_words`) and tokens (end-of-turn token included).

    Raises:
        ValueError: if `answers` is empty.
    """
    words = [count_words(answer.text) for answer in answers]
    return {
        "words_mean": fmean(words),
        "words_median": float(median(words)),
        "tokens_mean": fmean(len(answer.token_ids) for answer in answers),
        "n": len(answers),
    }


def truncated_shares(answers: Mapping[str, Sequence[Answer]]) -> dict[str, float]:
    """By kind of question, the share of the written answers that the token limit cut off; kinds without any are left
    out. Such an answer is scored as it stands, although its end may have been right, or wrong."""
    written = {kind: [one.truncated for one in given if one.token_ids] for kind, given in answers.items()}
    return {kind: fmean(cut) for kind, cut in written.items() if cut}
