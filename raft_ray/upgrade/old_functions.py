"""Released functions that no run calls any more."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from raft_ray.config import Config, DomainMetric, Dtype, Target, Teaches
from raft_ray.config.choices import Chooser
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.json_files import write_lines
from raft_ray.matching.languages import may_be_english
from raft_ray.models.entailment import MULTILINGUAL_MODEL
from raft_ray.planning.workload import InputProfile
from raft_ray.refine.added_claims import ADDED_CLAIM
from raft_ray.refine.judges import Case
from raft_ray.refine.meaning import UNCHECKED, unfaithful
from raft_ray.synthesis import rehearsal, rewording


def choose_openings(chooser: Chooser, profile: InputProfile) -> None:
    """Turns on `distill.openings` for terse factual answers, so that they follow the model's own opening words.

    It stays off if the user's settings or test questions call for bare answers.
    """
    config = chooser.config
    keeps_bare = "distill.target" not in config.run.auto or config.eval.domain_metric is DomainMetric.exact
    is_terse = (
        profile.teaches is not Teaches.skill and profile.kind is AnswerKind.facts and config.target is Target.gold
    )
    if is_terse and config.distill.rewordings and not (keeps_bare or profile.has_choices or config.model.thinking):
        chooser.propose({"distill.openings": True}, "Terse answers follow the model's own opening words")


def rounded_serving(config: Config) -> Iterator[str]:
    """Yields a reminder to serve a float32 model in float32."""
    if config.model.dtype is Dtype.float32:
        yield "give vllm serve --dtype float32, or it rounds away a part of what was learned"


def changed_meaning(case: Case, model: str | None) -> str | None:
    """Returns `CONTRADICTION`, `NOT_ENTAILED`, or None if one candidate keeps the meaning or cannot be checked."""
    reason = unfaithful([case], model, may_add=True)[0]
    return None if reason == UNCHECKED else reason


def is_english_prose(answers: Sequence[str]) -> bool:
    """Returns whether all right answers of a question are English sentences."""
    return all(answer_kind(answer) is AnswerKind.prose and may_be_english(answer) for answer in answers)


def adds_foreign_sentence(case: Case) -> bool:
    """Returns whether a candidate in another language than English has a statement that its row does not support."""
    return added_claim(case, MULTILINGUAL_MODEL) is not None


def added_claim(case: Case, model: str | None) -> str | None:
    """Returns `ADDED_CLAIM` if the only fault of one candidate is a statement that nothing in its row supports."""
    return ADDED_CLAIM if unfaithful([case], model) == [ADDED_CLAIM] else None


def write_prompts(folder: Path, lines: Sequence[dict[str, Any]]) -> None:
    """Atomically saves the prompts that training uses against forgetting to `rehearsal.jsonl` in `folder`."""
    write_lines(folder / rehearsal.FILE, lines)


def write_rewordings(folder: Path, rewordings: Mapping[int, list[str]]) -> None:
    """Atomically saves the paraphrased questions of each row, by row index, to `rewordings.jsonl` in `folder`."""
    write_lines(folder / rewording.FILE, [{"row": row, "questions": texts} for row, texts in rewordings.items()])
