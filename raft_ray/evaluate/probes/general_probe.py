"""Asks general prompts. The answers' length is measured here, and drift is measured on the base's answers."""

from dataclasses import dataclass
from typing import Any, Self

from raft_ray.config import Config
from raft_ray.evaluate.answers import AnswerId, Answers, answer_lengths, answers_to
from raft_ray.evaluate.probing import Probe, Question
from raft_ray.evaluate.questions import Questions
from raft_ray.evaluate.subset import subset
from raft_ray.models.chat import Chat


@dataclass(frozen=True)
class GeneralProbe(Probe):
    """Measures the length of a model's general answers, and keeps some for the report."""

    prompts: list[str]
    limit: int
    shown: int
    seed: int

    @classmethod
    def of(cls, config: Config, asked: Questions, chat: Chat) -> Self | None:
        limit = config.eval.general_max_new_tokens
        return cls(asked.general, limit, config.eval.samples, config.run.seed) if asked.general else None

    def questions(self, answers: Answers) -> dict[AnswerId, Question]:
        chats = ([{"role": "user", "content": prompt}] for prompt in self.prompts)
        return {AnswerId("general", index): Question(chat, self.limit) for index, chat in enumerate(chats)}

    def scores(self, answers: Answers) -> dict[str, Any]:
        given = answers_to(answers, "general")
        samples = [{"prompt": prompt, "answer": one.text} for prompt, one in zip(self.prompts, given, strict=True)]
        return {"length": answer_lengths(given), "general_answers": subset(samples, self.shown, self.seed)}
