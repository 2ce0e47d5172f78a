"""Measures whether the teacher follows the reference answer, and chooses how to show it (`teacher.reference`).

A teacher that does not say the answer it was shown pulls the student away from that answer, against the cross-entropy.
Small models often ignore the paper's template, but repeat an answer that appears as their own earlier turn.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter, ValidationError

from raft_ray.config import ShowReference, TeacherConfig
from raft_ray.errors import RaftError
from raft_ray.storage.files import write_whole
from raft_ray.storage.json_files import read_json

FILE = "teacher.json"
SAMPLE_ROWS = 24
FIRST_TOKENS = 24
"""The teacher follows a reference if its greedy answer begins with this many of the reference's tokens, or with all."""
ENOUGH = 0.9
"""`teacher.reference=auto` takes the shortest prompt with which the teacher follows this share of the references."""
LOW = 0.6
"""A run warns if the teacher follows a smaller share of the references than this."""


@dataclass(frozen=True)
class ReferenceTrial:
    """Records how often the teacher repeats a correct answer shown in its prompt, for each prompt layout tried.

    It is stored as `teacher.json`. A layout is the number of earlier chat turns that show the answer, or 0 for the
    teacher's prompt template.
    """

    turns: int
    """The number of earlier turns that was chosen for training."""
    rates: dict[int, float]
    """For each way that was tried, the share of rows in which the teacher followed the reference."""
    rows: int

    def __post_init__(self) -> None:
        if self.turns not in self.rates:
            raise ValueError("the chosen way has no rate")

    @property
    def rate(self) -> float:
        return self.rates[self.turns]

    def describe(self) -> str:
        """Says how often the teacher repeats the correct answer shown in its prompt, for each prompt layout.

        An example is `96% of 24 rows as one earlier turn (21% in the template)`.
        """
        others = ", ".join(f"{rate:.0%} {_way(turns)}" for turns, rate in self.rates.items() if turns != self.turns)
        return f"{self.rate:.0%} of {self.rows} rows {_way(self.turns)}" + (f" ({others})" if others else "")

    def warning(self) -> str | None:
        """Returns a warning with a setting to try if the teacher too rarely repeats the answer shown in its prompt."""
        if self.rate >= LOW:
            return None
        fix = "teacher.reference=auto" if len(self.rates) == 1 else "a lower distill.max_lambda, or a larger model"
        return (
            f"The teacher follows the reference answer in only {self.rate:.0%} of {self.rows} rows, so the KL pulls "
            f"against the cross-entropy; try {fix}."
        )

    def write(self, folder: Path) -> None:
        write_whole(folder / FILE, json.dumps(asdict(self), indent=1) + "\n")


def read_reference_trial(folder: Path) -> ReferenceTrial | None:
    """Reads `teacher.json`, which records how often the teacher repeats the correct answer shown in its prompt.

    Returns None if `folder` has no such file. Raises `RaftError` for a damaged file.
    """
    if not (folder / FILE).exists():
        return None
    fix = "delete it, and a resumed run measures the teacher again"
    try:
        return TypeAdapter(ReferenceTrial).validate_python(read_json(folder / FILE, fix))
    except ValidationError as error:
        raise RaftError(f"{folder / FILE}: not written by raft-ray; {fix}") from error


def reference_ways(teacher: TeacherConfig) -> list[int]:
    """Returns the layouts for showing the teacher the correct answer that `teacher.reference` allows, shortest first.

    A layout is the number of earlier chat turns that show the answer, or 0 for the teacher's prompt template.
    """
    if teacher.reference is ShowReference.auto:
        return list(range(teacher.reference_turns + 1))
    return [teacher.earlier_turns]


def choose_reference(ways: Sequence[int], rate_of: Callable[[int], float], rows: int) -> ReferenceTrial:
    """Chooses the first prompt layout in which the teacher repeats the correct answer often enough, or else the best.

    Each of `ways` is a number of earlier chat turns that show the answer, or 0 for the prompt template. `rate_of`
    measures the share of the `rows` rows in which the teacher repeats it.

    Example:
        >>> choose_reference([0, 1, 2], {0: 0.25, 1: 0.95}.__getitem__, rows=20).describe()
        '95% of 20 rows as one earlier turn (25% in the template)'
    """
    rates = {}
    for turns in ways:
        rates[turns] = rate_of(turns)
        if rates[turns] >= ENOUGH:
            break
    return ReferenceTrial(max(rates, key=rates.__getitem__), rates, rows)


def follow_rate(model: Any, pairs: Sequence[tuple[list[int], list[int]]], tokens: int) -> float:
    """Returns the share of rows in which the model's greedy answer begins with the correct answer (the reference).

    Nothing is generated: the greedy answer begins with the reference exactly if each of the reference's tokens is the
    likeliest one after the tokens before it.

    Args:
        model: the teacher, in evaluation mode.
        pairs: for each row, the token ids of the teacher's prompt and of the reference with its end-of-turn token.
        tokens: the largest number of tokens per forward pass.
    """
    import numpy as np

    from raft_ray.distill.teacher import score

    references = [np.array(answer[:-1][:FIRST_TOKENS] or answer) for _, answer in pairs]
    scored = score(model, [prompt for prompt, _ in pairs], references, top_k=1, tokens=tokens)
    followed = [np.array_equal(ids[:, 0], wanted) for (ids, _, _), wanted in zip(scored, references, strict=True)]
    return sum(followed) / len(followed)


def _way(turns: int) -> str:
    return {0: "in the template", 1: "as one earlier turn"}.get(turns, f"as {turns} earlier turns")
