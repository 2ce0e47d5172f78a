"""A probe is a measurement: the questions that a model is asked, and a function from its answers to scores.

    Probe.questions ──> ProbeRun ──batches──> an engine's process: generates, and calls Probe.grade
          ▲                │
          └── answers ─────┘  until no probe asks any more; a last batch calls Probe.scores

The final evaluation sends the batches to an `EngineActor`, and validation sends them to the rollout actors.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from importlib import import_module
from itertools import chain, groupby
from pkgutil import iter_modules
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, Self

from raft_ray.evaluate import probes
from raft_ray.evaluate.answers import Answer, AnswerId, Answers
from raft_ray.evaluate.subset import equal_parts
from raft_ray.generation.requests import Generate, Message, Request, Sampling
from raft_ray.models.entailment import judged_together

if TYPE_CHECKING:
    from raft_ray.config import Config
    from raft_ray.evaluate.measures import Measure
    from raft_ray.evaluate.questions import Questions
    from raft_ray.models.chat import Chat

SAMPLES_TEMPERATURE = 0.7
"""The temperature of several samples per prompt if `eval.temperature` is 0, since greedy ones would be identical."""
GENERAL = "general"
"""The group of the questions that are the same for all tables. Other runs reuse the base's answers to them."""


@dataclass(frozen=True)
class Question:
    """A chat that a model is to answer in at most `limit` tokens."""

    chat: list[Message]
    limit: int
    group: str = GENERAL
    """Questions of different groups do not share a batch in the final evaluation."""
    is_sampled: bool = False
    """The answer is one of several samples, each of which has a seed of its own."""
    reserve: int = 0
    """The tokens beyond the prompt that later rounds may need, if they are more than `limit`."""


class Probe:
    """The base class of a measurement. A probe is pickled for each batch, and so keeps no state of a model."""

    measures: ClassVar[Sequence[Measure]] = ()
    """The scores that the outputs shall show, unless `raft_ray.evaluate.measures.MEASURES` has them."""

    @classmethod
    def of(cls, config: Config, asked: Questions, chat: Chat) -> Self | None:
        """Returns the probe of an evaluation, or None if it has nothing to measure there."""
        return cls()

    def questions(self, answers: Answers) -> dict[AnswerId, Question]:
        """Returns the questions that can be asked, given the answers so far. It is called again after each round.

        A question that has an answer is asked again only if that was cut off, and its limit is now higher.
        """
        return {}

    def grade(self, key: AnswerId, answer: Answer) -> Any:
        """Returns the `Answer.grade` of an answer. Slow graders belong here, where each batch has its time limit."""
        return None

    def scores(self, answers: Answers) -> dict[str, Any]:
        """Returns the probe's parts of a model's block in `eval.json`, given the answers to all probes."""
        return {}


@cache
def probe_classes() -> list[type[Probe]]:
    """Returns the probes that the files of `raft_ray.evaluate.probes` define."""
    modules = [import_module(each.name) for each in iter_modules(probes.__path__, f"{probes.__name__}.")]
    found = (each for module in modules for each in vars(module).values() if isinstance(each, type))
    return [each for each in dict.fromkeys(found) if issubclass(each, Probe) and each is not Probe]


def make_probes(config: Config, asked: Questions, chat: Chat) -> list[Probe]:
    """Returns the probes that have something to measure."""
    return [probe for kind in probe_classes() if (probe := kind.of(config, asked, chat)) is not None]


class BatchResult(NamedTuple):
    """The graded answers of a batch, or the scores of the last one."""

    answers: dict[AnswerId, Answer]
    scores: dict[str, Any] | None = None


@dataclass(frozen=True)
class ProbeBatch:
    """The work of one call of an engine: to answer and grade `questions` or, if there are none, to score `answers`."""

    questions: dict[AnswerId, tuple[Question, Probe]]
    temperature: float = 0.0
    seed: int = 0
    scored_by: Sequence[Probe] = ()
    answers: Answers = field(default_factory=dict)

    @property
    def longest(self) -> int:
        """The highest token limit of its questions."""
        return max((question.limit for question, _ in self.questions.values()), default=1)

    @property
    def is_sampled(self) -> bool:
        return any(question.is_sampled for question, _ in self.questions.values())

    def run(self, generate: Generate, chat: Chat, context: int) -> BatchResult:
        """Does the work with a model that reads `context` tokens. A prompt that leaves no room gets an empty answer."""
        if not self.questions:
            parts = (probe.scores(self.answers).items() for probe in self.scored_by)
            return BatchResult({}, dict(chain.from_iterable(parts)))
        answers, requests = {}, {}
        for key, (question, _) in self.questions.items():
            prompt = chat.prompt(question.chat)
            room = context - len(prompt)
            answers[key] = Answer(
                chat=question.chat, prompt=prompt, limit=question.limit, is_full=room <= question.limit
            )
            if room > 0:
                requests[key] = Request(question.chat, key.sample, limit=min(question.limit, room))
        # The context depends on the table, so it must stay out of the key under which other runs find these answers.
        longest = max((request.limit or 0 for request in requests.values()), default=0)
        sampling = Sampling(temperature=self.temperature, max_new_tokens=longest, seed=self.seed)
        completions = generate(list(requests.values()), **sampling) if requests else []
        for key, written in zip(requests, completions, strict=True):
            ids = written.token_ids or []
            answers[key] = replace(answers[key], text=written.text, token_ids=ids, truncated=written.truncated)
        grades = judged_together(lambda: [probe.grade(key, answers[key]) for key, (_, probe) in self.questions.items()])
        return BatchResult({key: replace(answers[key], grade=each) for key, each in zip(answers, grades, strict=True)})


class ProbeRun:
    """Hands out the batches with which probes measure one model, and takes in their results in any order.

    Which questions share a batch decides how numbers are rounded, so it depends on the questions alone.

    Args:
        size: the usual number of questions in a batch.
        mixes_groups: fill the batches with questions of all groups, which takes fewer calls.
    """

    def __init__(
        self, probes: Sequence[Probe], size: int, *, temperature: float = 0.0, seed: int = 0, mixes_groups: bool = False
    ) -> None:
        self._probes, self._size, self._mixes_groups = probes, size, mixes_groups
        self._temperature, self._seed = temperature, seed
        self.answers: dict[AnswerId, Answer] = {}
        self.scores: dict[str, Any] | None = None
        """The scores of all probes, once the run is complete."""
        self.round = self.done = self.total = self.calls = 0
        self._open: deque[ProbeBatch] = deque()
        self._plan_round()

    def take(self) -> ProbeBatch | None:
        """Returns the next batch, or None if the run is complete or waits for batches that were taken."""
        return self._open.popleft() if self._open else None

    def returned(self, batch: ProbeBatch) -> None:
        """Takes back a batch whose engine was lost."""
        self._open.appendleft(batch)

    def finished(self, result: BatchResult) -> None:
        """Takes in the result of a batch, and plans the next round if it was the last of its own."""
        self.calls += 1
        self.answers |= result.answers
        self.done += len(result.answers)
        self.scores = result.scores
        if result.answers and self.done == self.total:
            self._plan_round()

    def _plan_round(self) -> None:
        asked = [
            (key, (question, probe))
            for probe in self._probes
            for key, question in probe.questions(self.answers).items()
            if key not in self.answers or self.answers[key].gains_by(question.limit)
        ]
        if not asked:
            self._open.append(ProbeBatch({}, scored_by=self._probes, answers=dict(sorted(self.answers.items()))))
            return
        self.round, self.done, self.total = self.round + 1, 0, len(asked)

        def group(item: tuple[AnswerId, tuple[Question, Probe]]) -> tuple[bool, str]:
            question = item[1][0]
            return question.is_sampled, "" if self._mixes_groups else question.group

        # Long answers come first, so that a batch has similar lengths.
        asked.sort(key=lambda item: (group(item), -item[1][0].limit, item[0]))
        for (is_sampled, _), items in groupby(asked, key=group):
            temperature = self._temperature or (SAMPLES_TEMPERATURE if is_sampled else 0.0)
            for part in equal_parts(list(items), self._size):
                self._open.append(ProbeBatch(dict(part), temperature, self._seed if temperature else 0))
