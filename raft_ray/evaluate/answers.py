"""Holds a model's answers and measures their length, which often collapses when fine-tuning damages a model."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean, median
from typing import Any, NamedTuple

from raft_ray.generation.requests import Message
from raft_ray.matching.normalise import count_words


@dataclass(frozen=True)
class Answer:
    """A model's answer to one question. If the prompt does not fit the context, it is empty and counts as wrong."""

    text: str = ""
    token_ids: list[int] = field(default_factory=list)
    truncated: bool = False
    chat: list[Message] = field(default_factory=list)
    """The chat that it answers."""
    prompt: list[int] = field(default_factory=list)
    """The token ids of that chat."""
    limit: int = 0
    """The token limit that it was asked with."""
    is_full: bool = False
    """The context had no room beyond that limit."""
    grade: Any = None
    """What its probe has made of it."""

    def gains_by(self, limit: int) -> bool:
        """Returns whether the answer was cut off, and would have more room with this token limit."""
        return self.truncated and not self.is_full and limit > self.limit


class AnswerId(NamedTuple):
    """Identifies one of a model's answers by question kind, question index, turn and sample."""

    kind: str
    question: int
    turn: int = 0
    sample: int = 0


type Answers = Mapping[AnswerId, Answer]


def answers_to(answers: Answers, kind: str, sample: int = 0) -> list[Answer]:
    """Returns the answers to one kind of question, in the order of the questions and their turns."""
    return [answers[key] for key in sorted(answers) if (key.kind, key.sample) == (kind, sample)]


def answered_pairs(answers: Answers, kind: str) -> list[tuple[list[int], list[int]]]:
    """Returns the token ids of prompt and response for each question of `kind` that was answered."""
    return [(answer.prompt, answer.token_ids) for answer in answers_to(answers, kind) if answer.token_ids]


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
