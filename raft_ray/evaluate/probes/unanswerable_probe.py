"""Asks the test questions that no row answers, and counts the answers that a model invents."""

from dataclasses import dataclass
from typing import Any, Self

from raft_ray.config import Config
from raft_ray.evaluate.answers import Answer, AnswerId, Answers, answers_to
from raft_ray.evaluate.domain_grader import DomainGrader
from raft_ray.evaluate.learning_scores import unanswerable_part
from raft_ray.evaluate.probing import Probe, Question
from raft_ray.evaluate.questions import TABLE_GROUP, UNANSWERABLE, Questions
from raft_ray.models.chat import Chat

TOKENS = 64
"""The token limit without thinking, since a response's first sentence shows whether it declines."""


@dataclass(frozen=True)
class UnanswerableProbe(Probe):
    """Measures how often a model admits that it cannot answer."""

    grader: DomainGrader
    limit: int

    @classmethod
    def of(cls, config: Config, asked: Questions, chat: Chat) -> Self | None:
        if not asked.unanswerable:
            return None
        limit = config.eval.domain_max_new_tokens
        return cls(DomainGrader(config, asked), limit if config.model.thinking else min(limit, TOKENS))

    def questions(self, answers: Answers) -> dict[AnswerId, Question]:
        rows = enumerate(self.grader.asked.unanswerable)
        return {AnswerId(UNANSWERABLE, index): Question(row.messages, self.limit, TABLE_GROUP) for index, row in rows}

    def grade(self, key: AnswerId, answer: Answer) -> bool:
        return self.grader.declines(answer)

    def scores(self, answers: Answers) -> dict[str, Any]:
        given = answers_to(answers, UNANSWERABLE)
        admitted = [answer.grade for answer in given]
        return {"unanswerable": unanswerable_part(self.grader.asked.unanswerable, given, admitted)}
