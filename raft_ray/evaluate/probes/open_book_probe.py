"""Asks the base the test questions with their contexts in view, which gives the ceiling of a training."""

from dataclasses import dataclass
from typing import Any, Self

from raft_ray.config import Config
from raft_ray.evaluate.answers import Answer, AnswerId, Answers, answers_to
from raft_ray.evaluate.domain_grader import DomainGrader
from raft_ray.evaluate.learning_scores import accuracy_part
from raft_ray.evaluate.probing import Probe, Question
from raft_ray.evaluate.questions import OPEN_BOOK, Questions
from raft_ray.generation.token_limits import highest_limit
from raft_ray.models.chat import Chat
from raft_ray.models.templates import with_context


@dataclass(frozen=True)
class OpenBookProbe(Probe):
    """Measures the base's accuracy with the passage. An answer that is cut off gets the room that the test has."""

    grader: DomainGrader

    @classmethod
    def of(cls, config: Config, asked: Questions, chat: Chat) -> Self | None:
        return cls(DomainGrader(config, asked)) if asked.for_base and asked.has_contexts else None

    def questions(self, answers: Answers) -> dict[AnswerId, Question]:
        first, asked = self.grader.config.eval.domain_max_new_tokens, self.grader.asked
        limit = max(first, asked.least_limit, *(answer.limit for answer in answers_to(answers, "domain")))
        chats = (with_context(row.messages, row.teacher_context or "") for row in asked.domain)
        return {
            AnswerId(OPEN_BOOK, index): Question(chat, limit, OPEN_BOOK, reserve=highest_limit(first))
            for index, chat in enumerate(chats)
        }

    def grade(self, key: AnswerId, answer: Answer) -> bool:
        return self.grader.answers_question(key.question, Answer(answer.text))

    def scores(self, answers: Answers) -> dict[str, Any]:
        return {"open_book": accuracy_part([answer.grade for answer in answers_to(answers, OPEN_BOOK)])}
