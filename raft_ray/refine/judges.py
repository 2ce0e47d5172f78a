"""Judges: score candidate answers in [0, 1] against the gold answer (Eq. 4's multi-judge selection).

Three are rules; `LlmJudge` is a language model, whose text comes from a `Generate`. Another judge is another function.
"""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from raft_ray.config import RefineConfig, SimilarityOn
from raft_ray.config.import_paths import is_import_path
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.generation.embed import Embed, semantic_filter
from raft_ray.generation.requests import Completion, Generate, Message, Request
from raft_ray.matching.key_facts import canonical, key_facts, missing_facts
from raft_ray.models.templates import fill
from raft_ray.models.thinking import without_thinking
from raft_ray.refine.imported_judges import import_judge

JUDGE_FIELDS = ("prompt", "answer", "candidate")
"""The fields that an LLM judge's prompt file must contain."""
SCORES = tuple(tenth / 10 for tenth in range(11))
GRADE_SCHEMA: dict[str, Any] = {
    "type": "object",
    # The reason comes first: a score that follows from it is better than a reason that follows from a score.
    "properties": {"reason": {"type": "string"}, "score": {"type": "number", "enum": list(SCORES)}},
    "required": ["reason", "score"],
    "additionalProperties": False,
}
"""The JSON schema for a judge's constrained decoding. Scores are tenths, so that their digits cannot run on."""

_FENCE = re.compile(r"```(?:json)?(.*)```", re.DOTALL | re.IGNORECASE)


@dataclass(frozen=True)
class Case:
    """A model-written (candidate) answer to be checked or scored, with its question and the data set's (gold)
    answer.
    """

    question: str
    gold: str
    candidate: str
    right: tuple[str, ...] = ()
    """The row's short correct answers, if it lists any. The candidate must state one of them."""
    context: str = ""
    """What was said in the chat before the question."""
    template: str = ""
    """The unfilled prompt template that was used to generate the candidate."""
    chat: str = ""
    """The whole conversation as text, which LLM judges see as the question. If it is empty, they see `question`."""


Judge = Callable[[Sequence[Case]], list[float | None]]
"""Scores each case in [0, 1], in order; 1 is best. None where the judge failed or answered nonsense."""


def conversation(messages: Sequence[Message]) -> str:
    """Formats a chat as text. If there are several messages, each is prefixed with its role."""
    if len(messages) == 1:
        return messages[0]["content"]
    return "\n\n".join(f"{message['role'].capitalize()}: {message['content']}" for message in messages)


def filter_cases(
    cases: Sequence[Case], embed: Embed, on: SimilarityOn, tau: float, by_kind: bool = False
) -> tuple[npt.NDArray[np.float64], npt.NDArray[np.bool_]]:
    """Returns each candidate's cosine similarity to its gold answer, and whether it passes the threshold `tau`.

    Args:
        cases: at least one case.
        on: whether answers are embedded alone or together with their question.
        by_kind: always embed terse facts with their question, since a bare name is not similar to any sentence.
    """

    def text_of(case: Case, answer: str) -> str:
        is_terse = by_kind and answer_kind(case.gold) is AnswerKind.facts
        return f"{case.question}\n{answer}" if is_terse or on is SimilarityOn.question_answer else answer

    def embedded(answers: list[str]) -> npt.NDArray[np.float32]:
        return embed(list(map(text_of, cases, answers, strict=False)))

    return semantic_filter(embedded([case.gold for case in cases]), embedded([case.candidate for case in cases]), tau)


def judge_meaning(cases: Sequence[Case], embed: Embed, on: SimilarityOn, by_kind: bool = False) -> list[float | None]:
    """Scores each candidate answer by its embedding's cosine similarity to the gold answer's (Eq. 2), at least 0."""
    return [max(0.0, float(value)) for value in filter_cases(cases, embed, on, tau=0.0, by_kind=by_kind)[0]]


def judge_key_facts(cases: Sequence[Case]) -> list[float | None]:
    """Scores each candidate answer by the share of the gold answer's key facts (numbers, names, code) that it keeps.

    The score is 1 if the gold answer has no such facts.
    """
    lost = [len(missing_facts(case.gold, case.candidate, case.right)) for case in cases]
    facts = [1 if case.right else len(key_facts(case.gold)) for case in cases]
    return [1.0 - missing / max(1, there, missing) for missing, there in zip(lost, facts, strict=True)]


def judge_identity(cases: Sequence[Case]) -> list[float | None]:
    """Scores 1 if a candidate equals the gold answer, ignoring case, punctuation and articles, and 0 otherwise."""
    return [float(canonical(case.candidate) == canonical(case.gold)) for case in cases]


class JudgeScore(BaseModel):
    """An LLM judge's score for one candidate, with its reason."""

    model_config = ConfigDict(strict=True, extra="ignore", allow_inf_nan=False)

    score: float = Field(ge=0, le=1)
    reason: str | None = None


@dataclass
class LlmJudge:
    """Grades candidates with a language model, decoding greedily. The method `score` is a `Judge`.

    An unparsable grade gives no score rather than a guessed one.
    """

    generate: Generate
    template: str
    """Text of its prompt file, with `JUDGE_FIELDS`."""
    max_new_tokens: int
    """The token limit of a grade, including its reason and any thinking."""
    seed: int = 0
    """The seed for models that sample even at temperature 0."""
    failures: Counter[str] = field(default_factory=Counter)
    """How many candidates got no score, by reason: `failed` (no answer), `too_long`, `truncated`, `not_json`,
    `no_score`, `out_of_range`."""

    def score(self, cases: Sequence[Case]) -> list[float | None]:
        return [grade.score if grade else None for grade in self.grades(cases)]

    def grades(self, cases: Sequence[Case]) -> list[JudgeScore | None]:
        """Asks the language model to grade each candidate answer, and returns its score in [0, 1] with its reason.

        A grade that is missing or cannot be parsed gives None, and is counted in `failures`.
        """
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
    """Parses a judge's completion: one JSON object, optionally in a code fence or after thinking.

    Returns:
        The grade, or the reason why there is none (see `LlmJudge.failures`).
    """
    if completion.trouble in ("failed", "too_long"):
        return completion.trouble
    # Try the unmodified text first, since the reason may contain something that looks like thinking tags.
    for text in (completion.text, without_thinking(completion.text)):
        fenced = _FENCE.fullmatch(text)
        try:
            return JudgeScore.model_validate_json(fenced[1].strip() if fenced else text)
        except ValidationError as error:
            reason = _REASONS.get(error.errors()[0]["type"], "no_score")
    return completion.trouble or reason


_REASONS = dict.fromkeys(("greater_than_equal", "less_than_equal", "finite_number"), "out_of_range")
_REASONS["json_invalid"] = "not_json"
"""Maps pydantic error types to failure reasons. Any other error means that there is no numeric score."""

JUDGES = ("embedding", "key_facts", "exact")
"""The names of the built-in judges that need no language model."""


def make_judges(
    refine: RefineConfig, embed: Embed, template: str, generate: Callable[[str], Generate]
) -> dict[str, Judge]:
    """Builds the judges listed in `refine.judges`, keyed by name and in order.

    Args:
        template: the prompt template for LLM judges.
        generate: returns the generation function for a model's name.
    """
    meaning = partial(judge_meaning, embed=embed, on=refine.similarity_on, by_kind=refine.by_kind)
    rules: dict[str, Judge] = dict(zip(JUDGES, (meaning, judge_key_facts, judge_identity), strict=True))
    rules |= {name: import_judge(name) for name in refine.judges if is_import_path(name)}
    return {
        name: rules.get(name) or LlmJudge(generate(name), template, refine.judge_max_new_tokens).score
        for name in refine.judges
    }
