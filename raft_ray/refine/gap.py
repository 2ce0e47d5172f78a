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

from raft_ray.errors import DataError
from raft_ray.stats import mean_of

if TYPE_CHECKING:
    from raft_ray.models.head import Pair
    from raft_ray.models.prompts import PromptEncoder

COLUMNS = ["row", "messages", "answer", "rewrite", "accepted", "fused"]
"""What is read of a refined row."""

KINDS = ("gold", "rewrite", "fused")
CONDITIONED = "conditioned"
"""The fused answer for a teacher that has been shown it."""

VALUES_SCHEMA = pa.schema(
    [("row", pa.int64()), ("accepted", pa.bool_()), *((kind, pa.float64()) for kind in (*KINDS, CONDITIONED))]
)
"""A row's mean log-likelihoods per token; null where the row has no such text, or where it does not fit the context."""

GAP = "_gap.json"
VALUES = "_gap.pq"
"""Both in the refined folder. The underscore keeps the second out of what pyarrow and others read of it as Parquet, the
ending out of what `datasets` and Ray Data read."""


def measure_rows(
    rows: Sequence[dict[str, Any]], encoder: PromptEncoder, score: Callable[[list[Pair]], list[float]]
) -> list[dict[str, Any]]:
    """Rows with `COLUMNS` to rows of `VALUES_SCHEMA`, in order. A text that a row repeats is read once. `encoder`: the
    model's chat template and context; with a teacher template, fused answers are read in the teacher's place too.
    `score`: the mean log-likelihood per token of answers after their prompts, both as ids."""
    wanted: dict[tuple[int, str | None], Pair] = {}
    for number, row in enumerate(rows):
        prompt = encoder.chat.prompt(row["messages"])
        for text in filter(None, (row["answer"], row["rewrite"], row["fused"])):
            answer = encoder.chat.turn(row["messages"], text)
            if len(prompt) + len(answer) <= encoder.context:
                wanted[number, text] = prompt, answer
        if pair := _conditioned(row, encoder):
            wanted[number, None] = pair
    found = dict(zip(wanted, score(list(wanted.values())), strict=True))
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
    """The teacher's prompt and the fused answer; none without a template, or where they do not fit."""
    if encoder.teacher_template is None or not row["fused"]:
        return None
    answer = encoder.chat.turn(row["messages"], row["fused"])
    try:
        return replace(encoder, max_new_tokens=len(answer)).teacher_prompt(row["messages"], row["fused"]), answer
    except DataError:
        return None


def summarise_gap(values: pa.Table) -> dict[str, Any]:
    """What rows of `VALUES_SCHEMA` come to: `rows`; and for `all` and for the `accepted` ones the mean of each kind,
    and of its rise: of rewrites and fused answers over gold, of what the teacher is shown over the same unseen."""
    frame: Any = values.to_pandas().drop(columns="row")
    accepted = frame.pop("accepted")
    frame["rewrite_minus_gold"] = frame["rewrite"] - frame["gold"]
    frame["fused_minus_gold"] = frame["fused"] - frame["gold"]
    frame["conditioned_minus_fused"] = frame[CONDITIONED] - frame["fused"]
    return {"rows": len(frame), "all": _intervals(frame), "accepted": _intervals(frame[accepted])}


def _intervals(frame: Any) -> dict[str, dict[str, float | None]]:
    """Of each column the mean over the `n` rows that have a value, with its 95% interval (Student's t); null where
    there are too few rows."""
    result: dict[str, dict[str, float | None]] = {}
    for name, column in frame.items():
        values = column.dropna().to_numpy()
        ends = dict.fromkeys(("mean", "low", "high")) if math.isnan(column.mean()) else asdict(mean_of(values))
        result[name] = ends | {"n": len(values)}
    return result


def describe(gap: dict[str, Any]) -> str:
    """Whether the gap shrank, in one sentence: the paired difference of fused and gold answers over all rows."""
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
    """Whether the teacher uses the reference, in one sentence; empty where it was not measured. Likelihoods are said as
    probabilities per token (geometric means), which need no logarithms to be understood."""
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
    """The measured gap of a refined folder, none where it was not measured. Raises `DataError` for a broken file."""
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
