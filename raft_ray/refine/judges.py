"""Judges: score candidate answers in [0, 1] against the gold answer (Eq. 4's multi-judge selection).

Three are rules; `LlmJudge` is a language model, whose text comes from a `Generate`. Another judge is another function.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from raft_ray.compat.old_names import also_names_first
from raft_ray.config import RefineConfig, SimilarityOn
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.models.templates import fill
from raft_ray.models.thinking import without_thinking
from raft_ray.refine.embed import Embed, semantic_filter
from raft_ray.refine.generation import Completion, Generate, Message, Request
from raft_ray.refine.imported_judges import import_judge, is_import_path
from raft_ray.refine.key_facts import canonical, key_facts, missing_facts

JUDGE_FIELDS = ("prompt", "answer", "candidate")
"""Fields of the prompt file of judges that are models."""
SCORES = tuple(tenth / 10 for tenth in range(11))
GRADE_SCHEMA: dict[str, Any] = {
    "type": "object",
    # The reason comes first: a score that follows from it is better than a reason that follows from a score.
    "properties": {"reason": {"type": "string"}, "score": {"type": "number", "enum": list(SCORES)}},
    "required": ["reason", "score"],
    "additionalProperties": False,
}
"""What a model that can be held to a schema is held to. Tenths, so that a number ends."""

_FENCE = re.compile(r"```(?:json)?(.*)```", re.DOTALL | re.IGNORECASE)


@dataclass(frozen=True)
class Case:
    """A text in place of a gold answer, as guards, semantic filter and judges look at it."""

    question: str
    gold: str
    candidate: str
    right: tuple[str, ...] = ()
    """Short answers of which a text must state one, where the row names them."""
    context: str = ""
    """What was said in the chat before the question."""
    template: str = ""
    """The prompt file that asked for the text, fields unfilled."""
    chat: str = ""
    """What judges that are models read as the question: the whole `conversation`; without it, `question`."""


Judge = Callable[[Sequence[Case]], list[float | None]]
"""Scores each case in [0, 1], in order; 1 is best. None where the judge failed or answered nonsense."""


def conversation(messages: Sequence[Message]) -> str:
    """A chat as text: one message as it is, several with who says what."""
    if len(messages) == 1:
        return messages[0]["content"]
    return "\n\n".join(f"{message['role'].capitalize()}: {message['content']}" for message in messages)


def filter_cases(
    cases: Sequence[Case], embed: Embed, on: SimilarityOn, tau: float, by_kind: bool = False
) -> tuple[npt.NDArray[np.float64], npt.NDArray[np.bool_]]:
    """`semantic_filter` of candidates and gold answers: at least one, with their questions where `on` says so. With
    `by_kind`, terse facts are always embedded with their questions, since a name alone is similar to no sentence."""

    def text_of(case: Case, answer: str) -> str:
        is_terse = by_kind and answer_kind(case.gold) is AnswerKind.facts
        return f"{case.question}\n{answer}" if is_terse or on is SimilarityOn.question_answer else answer

    def embedded(answers: list[str]) -> npt.NDArray[np.float32]:
        return embed(list(map(text_of, cases, answers)))

    return semantic_filter(embedded([case.gold for case in cases]), embedded([case.candidate for case in cases]), tau)


def judge_meaning(cases: Sequence[Case], embed: Embed, on: SimilarityOn, by_kind: bool = False) -> list[float | None]:
    """Agreement in meaning with the gold answer: the cosine of Eq. 2, negative values as 0."""
    return [max(0.0, float(value)) for value in filter_cases(cases, embed, on, tau=0.0, by_kind=by_kind)[0]]


def judge_key_facts(cases: Sequence[Case]) -> list[float | None]:
    """Share of the gold answer's key facts that a candidate states; 1 where there are none to lose."""
    lost = [len(missing_facts(case.gold, case.candidate, case.right)) for case in cases]
    facts = [1 if case.right else len(key_facts(case.gold)) for case in cases]
    return [1.0 - missing / max(1, there, missing) for missing, there in zip(lost, facts, strict=True)]


def judge_identity(cases: Sequence[Case]) -> list[float | None]:
    """1 for the gold answer itself, whatever its case, punctuation and articles; else 0."""
    return [float(canonical(case.candidate) == canonical(case.gold)) for case in cases]


class JudgeScore(BaseModel):
    """What a language model says of one candidate."""

    model_config = ConfigDict(strict=True, extra="ignore", allow_inf_nan=False)

    score: float = Field(ge=0, le=1)
    reason: str | None = None


@dataclass
class LlmJudge:
    """Asks a model, greedily; `score` is a `Judge`. A grade that cannot be read is no score, never a guessed one."""

    generate: Generate
    template: str
    """Text of its prompt file, with `JUDGE_FIELDS`."""
    max_new_tokens: int
    """Limit of a grade, its reason (and any thinking) included."""
    seed: int = 0
    """For models that sample although told not to."""
    failures: Counter[str] = field(default_factory=Counter)
    """How many candidates got no score, by reason: `failed` (no answer), `too_long`, `truncated`, `not_json`,
    `no_score`, `out_of_range`."""

    def score(self, cases: Sequence[Case]) -> list[float | None]:
        return [grade.score if grade else None for grade in self.grades(cases)]

    def grades(self, cases: Sequence[Case]) -> list[JudgeScore | None]:
        """The scores with the model's reasons."""
        prompts = [
            fill(self.template, prompt=case.chat or case.question, answer=case.gold, candidate=case.candidate)
            for case in cases
        ]
        completions = self.generate(
            [Request([{"role": "user", "content": prompt}]) for prompt in prompts],
            temperature=0.0,
            max_new_tokens=self.max_new_tokens,
            seed=self.seed,
            schema=GRADE_SCHEMA,
        )
        found = [read_grade(completion) for completion in completions]
        self.failures.update(reason for reason in found if isinstance(reason, str))
        return [grade if isinstance(grade, JudgeScore) else None for grade in found]


def read_grade(completion: Completion) -> JudgeScore | str:
    """The grade that a model wrote: one JSON object, alone or in a code fence, thinking before it left out; or the
    reason why there is none, one of `LlmJudge.failures`."""
    if completion.trouble in ("failed", "too_long"):
        return completion.trouble
    # First as it is: what its reason says may look like thinking.
    for text in (completion.text, without_thinking(completion.text)):
        fenced = _FENCE.fullmatch(text)
        try:
            return JudgeScore.model_validate_json(fenced[1].strip() if fenced else text)
        except ValidationError as error:
            reason = _REASONS.get(error.errors()[0]["type"], "no_score")
    return completion.trouble or reason


_REASONS = dict.fromkeys(("greater_than_equal", "less_than_equal", "finite_number"), "out_of_range")
_REASONS["json_invalid"] = "not_json"
"""By pydantic's type of error; the others mean that there is no number where the score should be."""

JUDGES = ("embedding", "key_facts", "exact")
"""Those that are no models."""


@also_names_first
def make_judges(
    refine: RefineConfig, embed: Embed, template: str, generate: Callable[[str], Generate]
) -> dict[str, Judge]:
    """The judges that `refine.judges` names, in order. `template`: text of the prompt file of judges that are models.
    `generate`: the model of a name."""
    meaning = partial(judge_meaning, embed=embed, on=refine.similarity_on, by_kind=refine.by_kind)
    rules: dict[str, Judge] = dict(zip(JUDGES, (meaning, judge_key_facts, judge_identity), strict=True))
    rules |= {name: import_judge(name) for name in refine.judges if is_import_path(name)}
    return {
        name: rules.get(name) or LlmJudge(generate(name), template, refine.judge_max_new_tokens).score
        for name in refine.judges
    }
