"""Asks the open questions of `eval.open`, turn by turn. Judges score the answers later."""

from dataclasses import dataclass
from typing import Self

from raft_ray.config import Config
from raft_ray.evaluate.answers import AnswerId, Answers
from raft_ray.evaluate.probing import Probe, Question
from raft_ray.evaluate.questions import OpenQuestion, Questions, chat_of
from raft_ray.models.chat import Chat


@dataclass(frozen=True)
class OpenProbe(Probe):
    """Asks each turn once the model has answered the turn before."""

    asked: list[OpenQuestion]
    limit: int

    @classmethod
    def of(cls, config: Config, asked: Questions, chat: Chat) -> Self | None:
        return cls(asked.open, config.eval.open_max_new_tokens) if asked.open else None

    def questions(self, answers: Answers) -> dict[AnswerId, Question]:
        found = {}
        for index, question in enumerate(self.asked):
            before = open_texts(answers, index, question)
            # A first answer may have twice as many tokens when it is read again. A turn has fewer tokens than bytes.
            reserve = sum(2 * self.limit + len(turn.encode()) for turn in question.turns[1:]) + self.limit
            if len(before) < len(question.turns):
                chat = chat_of(question, before)
                found[AnswerId("open", index, len(before))] = Question(chat, self.limit, reserve=reserve)
        return found


def open_texts(answers: Answers, index: int, question: OpenQuestion) -> list[str]:
    """Returns a model's answers so far to the turns of the open question with this index."""
    keys = (AnswerId("open", index, turn) for turn in range(len(question.turns)))
    return [answers[key].text for key in keys if key in answers]
