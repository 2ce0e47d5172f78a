"""Asks a trained model about the facts that the base knew (`raft_ray.evaluate.facts_kept`)."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from raft_ray.config import Config
from raft_ray.evaluate.answers import AnswerId, Answers, answers_to
from raft_ray.evaluate.facts_kept import TUNED_TOKENS, FactSet, fact_limit, score_facts
from raft_ray.evaluate.probing import Probe, Question
from raft_ray.evaluate.questions import Questions
from raft_ray.models.chat import Chat


@dataclass(frozen=True)
class FactsProbe(Probe):
    """Measures the share of each set of facts that a model still states. The base's answers are known."""

    config: Config
    facts: Mapping[str, FactSet]
    is_base: bool

    @classmethod
    def of(cls, config: Config, asked: Questions, chat: Chat) -> Self | None:
        return cls(config, asked.facts, asked.for_base) if asked.facts else None

    def questions(self, answers: Answers) -> dict[AnswerId, Question]:
        limit = fact_limit(self.config, TUNED_TOKENS)
        return {
            AnswerId(f"{kind} facts", index): Question(fact.messages, limit, "facts")
            for kind, facts in self.facts.items()
            for index, fact in enumerate([] if self.is_base else facts.known)
        }

    def scores(self, answers: Answers) -> dict[str, Any]:
        def texts(kind: str) -> list[str] | None:
            return None if self.is_base else [answer.text for answer in answers_to(answers, f"{kind} facts")]

        return {"facts": {kind: score_facts(facts, texts(kind), self.config) for kind, facts in self.facts.items()}}
