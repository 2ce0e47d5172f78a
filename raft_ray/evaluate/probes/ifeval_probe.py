"""Asks IFEval's prompts, and has its verifiers check the answers."""

from dataclasses import dataclass
from typing import Any, Self

from raft_ray.config import Config
from raft_ray.evaluate.answers import AnswerId, Answers, answers_to
from raft_ray.evaluate.ifeval import IfevalPrompt, accuracies
from raft_ray.evaluate.probing import Probe, Question
from raft_ray.evaluate.questions import Questions
from raft_ray.models.chat import Chat


@dataclass(frozen=True)
class IfevalProbe(Probe):
    """Measures instruction following."""

    prompts: list[IfevalPrompt]
    samples: int
    limit: int

    @classmethod
    def of(cls, config: Config, asked: Questions, chat: Chat) -> Self | None:
        return (
            cls(asked.ifeval, config.eval.ifeval_samples, config.eval.ifeval_max_new_tokens) if asked.ifeval else None
        )

    def questions(self, answers: Answers) -> dict[AnswerId, Question]:
        return {
            AnswerId("ifeval", index, sample=sample): Question(
                [{"role": "user", "content": one.prompt}], self.limit, is_sampled=self.samples > 1
            )
            for index, one in enumerate(self.prompts)
            for sample in range(self.samples)
        }

    def scores(self, answers: Answers) -> dict[str, Any]:
        texts = ([one.text for one in answers_to(answers, "ifeval", sample)] for sample in range(self.samples))
        return {"ifeval": accuracies(self.prompts, *texts)}
