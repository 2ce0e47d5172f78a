"""The compatibility gap: how likely the original model finds the answers that it is to be trained on.

The measure is the mean log-likelihood per token, in nats: of the answer's tokens and the end-of-turn token, given the
question in the chat template, under the original model. Gold answers are unlikely (they are not the model's words),
rewritten and fused ones should be likelier: closing this gap is what stage 1 is for.

The fused answer is read once more in the teacher's place (Eq. 7), with itself as the reference: how far that raises its
likelihood tells whether the teacher uses what it is shown.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from raft_ray.config import TeacherConfig
from raft_ray.errors import DataError
from raft_ray.maths.stats import mean_of
from raft_ray.models.prompts import PromptEncoder, load_teacher_template

if TYPE_CHECKING:
    from raft_ray.models.head import Pair

COLUMNS = ["row", "messages", "answer", "rewrite", "accepted", "fused"]
"""The columns of a refined row that are needed to measure the gap."""

KINDS = ("gold", "rewrite", "fused")
CONDITIONED = "conditioned"
"""The column for the fused answer's log-likelihood when the teacher's prompt shows it as the reference."""

VALUES_SCHEMA = pa.schema(
    [("row", pa.int64()), ("accepted", pa.bool_()), *((kind, pa.float64()) for kind in (*KINDS, CONDITIONED))]
)
"""A row's mean log-likelihoods per token; null where the row has no such text, or where it does not fit the context."""

GAP = "_gap.json"
VALUES = "_gap.pq"
"""The file with the per-row log-likelihoods. Like the summary `GAP`, it is in the refined folder.

When the folder is read as Parquet, the underscore hides it from pyarrow, and the extension from `datasets` and Ray
Data.
"""


def gap_template(teacher: TeacherConfig) -> str | None:
    """Returns the template in which the original model is shown a fused answer.

    It is None if the teacher is another model, whose use of the reference says nothing about the original's.
    """
    return load_teacher_template(teacher) if teacher.path is None else None


def measure_rows(
    rows: Sequence[dict[str, Any]], encoder: PromptEncoder, score: Callable[[list[Pair]], list[float]]
) -> list[dict[str, Any]]:
    """Measures how likely a model finds each row's original (gold), rewritten and final (fused) answer.

    Identical texts within a row are scored once.

    Args:
        rows: refined rows with `COLUMNS`.
        encoder: provides the chat template and context length. If it has a teacher template, fused answers are also
            scored after the teacher's prompt.
        score: maps pairs of prompt and answer ids to the answers' mean log-likelihoods per token.

    Returns:
        One row of `VALUES_SCHEMA` per input row, in order.
    """
    wanted: dict[tuple[int, str | None], Pair] = {}
    conditioned: dict[tuple[int, str | None], Pair] = {}
    for number, row in enumerate(rows):
        prompt = encoder.chat.prompt(row["messages"])
        for text in filter(None, (row["answer"], row["rewrite"], row["fused"])):
            answer = encoder.chat.turn(row["messages"], text)
            if len(prompt) + len(answer) <= encoder.context:
                wanted[number, text] = prompt, answer
        if pair := _conditioned(row, encoder):
            conditioned[number, None] = pair
    found: dict[tuple[int, str | None], float] = {}
    # In one batch, the length of the teacher's prompt would affect the padding, and so the rounding, of the others.
    for pairs in filter(None, (wanted, conditioned)):
        found |= zip(pairs, score(list(pairs.values())), strict=True)
    return [
        {
            "row": row["row"],
            "accepted": row["accepted"],
            "gold": found.get((number, row["answer"])),
            "rewrite": found.get((number, row["rewrite"] or "")),
            "fused": found.get((number, row["fused"])),
            CONDITIONED: found.get((number, None)),
        }
        for number, row in enumerate(rows)
    ]


def _conditioned(row: dict[str, Any], encoder: PromptEncoder) -> Pair | None:
    """Returns the token ids of a teacher prompt that reveals the row's refined answer, and those of that answer.

    Returns None if there is no teacher template or refined answer, or if they do not fit the context.
    """
    if encoder.teacher_template is None or not row["fused"]:
        return None
    answer = encoder.chat.turn(row["messages"], row["fused"])
    try:
        return replace(encoder, max_new_tokens=len(answer)).teacher_prompt(row["messages"], row["fused"]), answer
    except DataError:
        return None


def summarise_gap(values: pa.Table) -> dict[str, Any]:
    """Summarises per-row log-likelihoods (`VALUES_SCHEMA`) as means with confidence intervals.

    Returns:
        The count `rows`, and statistics over `all` rows and over the `accepted` ones. They cover each kind of answer
            and three paired differences: rewrite minus gold, fused minus gold, and conditioned minus fused.
    """
    frame: Any = values.to_pandas().drop(columns="row")
    accepted = frame.pop("accepted")
    frame["rewrite_minus_gold"] = frame["rewrite"] - frame["gold"]
    frame["fused_minus_gold"] = frame["fused"] - frame["gold"]
    frame["conditioned_minus_fused"] = frame[CONDITIONED] - frame["fused"]
    return {"rows": len(frame), "all": _intervals(frame), "accepted": _intervals(frame[accepted])}


def _intervals(frame: Any) -> dict[str, dict[str, float | None]]:
    """Returns each column's mean and 95% interval (Student's t) over its `n` non-null rows; None if there are
    too few.
    """
    result: dict[str, dict[str, float | None]] = {}
    for name, column in frame.items():
        values = column.dropna().to_numpy()
        ends = dict.fromkeys(("mean", "low", "high")) if math.isnan(column.mean()) else asdict(mean_of(values))
        result[name] = ends | {"n": len(values)}
    return result


def describe(gap: dict[str, Any]) -> str:
    """Returns a sentence on whether the model finds the refined answers more likely than the data set's own.

    `gap` holds the log-likelihood statistics, of which the paired difference over all rows is reported.
    """
    rise = gap["all"]["fused_minus_gold"]
    if not rise["n"]:
        return "The compatibility gap could not be measured: no row fits the model's context."
    if not gap["accepted"]["fused"]["n"]:
        return "The compatibility gap is as it was: no rewrite was accepted, so training uses the gold answers."
    if rise["low"] is None:
        return "The compatibility gap rests on a single row, which shows nothing."
    amount = f"{rise['mean']:+.3f} nats per token (95% interval {rise['low']:+.3f} to {rise['high']:+.3f})"
    change = f"fused answers against gold ones over the same {rise['n']:,} rows: {amount}"
    if rise["low"] > 0:
        return f"The compatibility gap shrank; {change}."
    if rise["high"] < 0:
        return f"The compatibility gap grew; {change}. The refined answers are further from the model than gold."
    return f"It is not shown that the compatibility gap shrank; {change}."


def describe_reference(gap: dict[str, Any]) -> str:
    """Returns a sentence on whether showing the answer in the teacher's prompt makes that answer more likely.

    It is empty if the statistics in `gap` lack this measurement. Likelihoods are given as probabilities per token
    (geometric means), which need no logarithms to be understood.
    """
    rise, shown = gap["all"]["conditioned_minus_fused"], gap["all"][CONDITIONED]
    if not rise["n"]:
        return ""
    if rise["low"] is None:
        return "Whether the teacher uses the reference rests on a single row, which shows nothing."
    amount = f"{rise['mean']:+.3f} nats, 95% interval {rise['low']:+.3f} to {rise['high']:+.3f}"
    share = f"{math.exp(shown['mean'] - rise['mean']):.2g} to {math.exp(shown['mean']):.2g}"
    change = f"a token's probability goes from {share} ({amount}, {rise['n']:,} rows)"
    if rise["low"] > 0:
        return f"Shown the fused answer, the teacher finds it likelier: {change}."
    return f"The teacher does not use the reference as far as these rows show: {change}."


def read_gap(folder: Path) -> dict[str, Any] | None:
    """Loads the saved log-likelihood statistics of original and refined answers from a folder of refined rows.

    Returns None if they were not measured. Raises `DataError` for a broken file.
    """
    path = folder / GAP
    if not path.exists():
        return None
    try:
        gap = json.loads(path.read_text(encoding="utf-8"))
        describe(gap)
        describe_reference(gap)
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise DataError(f"{path}: not a measured gap ({type(error).__name__}: {error}); delete it") from error
    return gap
