"""Asks the questions of the runs that this one continues (`run.earlier`)."""

from dataclasses import dataclass
from typing import Any, Self

from raft_ray.config import Config
from raft_ray.data import Row
from raft_ray.evaluate.answers import Answer, AnswerId, Answers, answers_to
from raft_ray.evaluate.grading import Grader, written_metric
from raft_ray.evaluate.learning_scores import GradedResponse, earlier_part
from raft_ray.evaluate.probing import Probe, Question
from raft_ray.evaluate.questions import EARLIER, Questions
from raft_ray.matching.options import Options, options_of
from raft_ray.models.chat import Chat

OPENING_TOKENS = 32
"""Spare tokens of an answer, for the words with which a model opens it."""


@dataclass(frozen=True)
class EarlierProbe(Probe):
    """Measures how many of the earlier runs' questions a model answers, beside the earlier run's own model."""

    rows: list[Row]
    options: list[Options]
    grader: Grader
    limit: int
    before: Answers
    """The answers of the earlier run's model. They are empty while that model itself is asked."""

    @classmethod
    def of(cls, config: Config, asked: Questions, chat: Chat) -> Self | None:
        if not (rows := asked.earlier):
            return None
        longest = max(len(chat.content(row.answer)) for row in rows)
        limit = max(config.eval.domain_max_new_tokens, int(1.25 * longest) + OPENING_TOKENS)
        grader = Grader(written_metric(config.eval, rows), config.eval.entailment_model)
        return cls(rows, options_of(rows), grader, limit, asked.earlier_answers)

    def questions(self, answers: Answers) -> dict[AnswerId, Question]:
        rows = enumerate(self.rows)
        return {AnswerId(EARLIER, index): Question(row.messages, self.limit, EARLIER) for index, row in rows}

    def grade(self, key: AnswerId, answer: Answer) -> bool:
        return self.grader(answer.text, self.rows[key.question].answers, self.options[key.question])

    def scores(self, answers: Answers) -> dict[str, Any]:
        return {"earlier": earlier_part(self._graded(answers), self._graded(self.before))} if self.before else {}

    def _graded(self, answers: Answers) -> list[GradedResponse]:
        given = zip(self.rows, answers_to(answers, EARLIER), strict=True)
        return [GradedResponse(row, answer.text, answer.grade) for row, answer in given]
