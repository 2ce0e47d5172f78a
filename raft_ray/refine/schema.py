"""The refined rows of a run: their columns, and the files that hold a slice of the training set each.

    part-<first row>.parquet   rows, and in the metadata: settings (the inputs' hash), digest (of the gold rows),
                               content (digest of the refined rows)

`docs/files.md` ("A refined row") says what each column means.
"""

import hashlib
import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, TypedDict

import pyarrow as pa
import pyarrow.parquet as pq

from raft_ray.config import Config, Response, Target
from raft_ray.data import RowTable, Slice
from raft_ray.data.files.sources import SUMMARY
from raft_ray.errors import DataError, ResumeError, first_line
from raft_ray.generation.requests import Message
from raft_ray.storage.files import replacing, write_whole, writing

OFF = "off"
"""The `refused` reason of rows that were never refined (`refine.enabled=false`)."""
LABEL = "label"
"""The `refused` reason of rows that are skipped because the table's answers are labels (`refine.by_kind`)."""
TRIAL = "trial"
"""The `refused` reason of rows that are skipped because almost no trial rewrite passed (`refine.by_kind`)."""
CODE = "code"
"""The `refused` reason of rows that are skipped for code outside backticks, which no guard can check."""
TOOL_CALL, THINKING = "tool_call", "thinking"
"""The `refused` reasons of rows that are skipped because the gold answer calls a tool or begins with thinking."""
VERBATIM = "verbatim"
"""The `refused` reason of rows that are skipped for an address, a list, or a bare Yes or No (`refine.by_kind`)."""
NO_ANSWER = "no_answer"
"""The `refused` reason of prompts without an answer, which only a teacher teaches."""
BELOW_TAU = "similarity"
"""The `refused` reason of rewrites that passed the guards but not the similarity threshold (Eq. 3)."""
FAILED = "failed"
"""The `refused` reason of rows for which the rewriter returned no text after all retries."""
UNSOLVED = "unsolved"
"""The `refused` reason of bare results for which no solution passed (`refine.solve`). They are not trained."""
UNREACHED = "unreached"
"""The `refused` reason of worked answers for which no solution passed. They are trained as they are written."""
UNAIDED, SHOWN_ANSWER, BY_FUSER = "unaided", "shown_answer", "fuser"
"""The `source` of a solution: the rewriter without and with the answer in view, and the fuser."""
SOLUTION_SOURCES = {UNAIDED: "unaided", SHOWN_ANSWER: "with the answer in view", BY_FUSER: "by the fuser"}
FEW_OWN = 0.5
"""With a smaller share of refined answers, the user is told how to get more."""

_SCORES = pa.list_(pa.struct({"judge": pa.string(), "score": pa.float64()}))
_CANDIDATE = {"text": pa.string(), "source": pa.string(), "round": pa.int32(), "scores": _SCORES, "score": pa.float64()}
REFINED_SCHEMA = pa.schema(
    {
        "row": pa.int64(),
        "messages": pa.list_(pa.struct({"role": pa.string(), "content": pa.string()})),
        "prompt": pa.string(),
        "answer": pa.string(),
        "answers": pa.list_(pa.string()),
        "rewrite": pa.string(),
        "similarity": pa.float64(),
        "accepted": pa.bool_(),
        "refused": pa.string(),
        "candidates": pa.list_(pa.struct(_CANDIDATE)),
        "rounds": pa.int32(),
        "fused": pa.string(),
    }
)

_SETTINGS, _DIGEST, _CONTENT = b"raft_ray.config.settings", b"raft_ray.digest", b"raft_ray.content"


class Score(TypedDict):
    """The score from 0 to 1 that one named judge (a rule or a language model) gave a candidate answer."""

    judge: str
    score: float | None
    """None where the judge failed or answered nonsense: it is left out of the mean."""


class Candidate(TypedDict):
    """One of the texts that compete to become a row's training answer, with its origin and its judges' scores.

    If a guard rejected it, `scores` is empty. Rejected and unscored candidates have `score` 0 and are never chosen.
    """

    text: str
    source: str
    """`fuse`, `rewrite`, `gold`, or one of `SOLUTION_SOURCES`."""
    round: int
    """The fusion round that generated it, from 1; 0 for the gold answer and the rewrite."""
    scores: list[Score]
    score: float
    """Mean of `scores`, those that are None left out."""


class RefinedRow(TypedDict):
    """A training example after answer refinement, with its original answer, its rewrite and the scored candidates.

    `fused` is the answer that training uses. `docs/files.md` (A refined row) lists all fields.
    """

    row: int
    messages: list[Message]
    prompt: str
    answer: str
    answers: list[str]
    rewrite: str | None
    similarity: float | None
    accepted: bool
    refused: str | None
    candidates: list[Candidate]
    rounds: int
    fused: str


def refined_table(rows: list[RefinedRow]) -> pa.Table:
    """Converts training examples with refined answers to an Arrow table with the schema `REFINED_SCHEMA`."""
    return pa.Table.from_pylist(rows, schema=REFINED_SCHEMA)


def part_files(folder: Path) -> list[Path]:
    """Returns the `part-*.parquet` files in which `folder` stores refined training rows, in row order."""
    return sorted(folder.glob("part-*.parquet"))


def part_name(part: Slice) -> str:
    """Returns the Parquet file name for a range of rows, such as `part-00000064.parquet` if it starts at row 64.

    The names sort in row order.
    """
    return f"part-{part.first:08d}.parquet"


def write_part(table: pa.Table, part: Slice, settings: str, folder: Path) -> None:
    """Atomically writes the refined rows of the row range `part` to a Parquet file in `folder`.

    The hash `settings` is stored with them to detect stale files. Raises `ValueError` if `table` does not hold exactly
    that range.
    """
    rows = table["row"].to_pylist()
    if rows != list(range(part.first, part.first + part.count)):
        raise ValueError(f"rows {rows[:1]} to {rows[-1:]} came for the slice of {part.count} rows from {part.first} on")
    table = table.select(REFINED_SCHEMA.names).cast(REFINED_SCHEMA)
    metadata = {_SETTINGS: settings, _DIGEST: f"{part.digest:x}", _CONTENT: _content(table)}
    path = folder / part_name(part)
    with writing(path), replacing(path, prefix="_") as new:  # Parquet readers skip names with this prefix.
        pq.write_table(table.replace_schema_metadata(metadata), new)


def sort_out(folder: Path, slices: Iterable[Slice], settings: str, *, used: bool = False) -> list[Slice]:
    """Returns the row ranges whose answers still need refining, and deletes stale Parquet files in `folder`.

    A file is stale if it was made from other rows or settings.

    Texts generated with the same model and context stay in the cache.

    Args:
        settings: the hash of the current `refine_inputs`.
        used: whether training has already started on these files.

    Raises:
        DataError: if a part file is of unknown origin or was modified after it was written.
        ResumeError: if a file is stale and `used` is set.
    """
    pending = {part_name(part): part for part in slices}
    for file in part_files(folder):
        try:
            # `pq.read_table` would treat a parent folder named KEY=VALUE as a partition column.
            table = pq.ParquetFile(file).read()
            content = _content(table)
        except (pa.ArrowException, OSError, ValueError) as error:
            raise DataError(f"{file}: cannot be read as Parquet ({error}); delete it, and run again") from error
        found = table.schema.metadata or {}
        if _SETTINGS not in found:
            raise DataError(f"{file}: not made by this stage 1; move it elsewhere, or name a new run.dir")
        if found.get(_CONTENT) != content.encode():
            raise DataError(
                f"{file}: its rows are not those that stage 1 wrote; delete it, and they are made again, or train on a "
                f"copy of the folder with data.train=COPY refine.enabled=false"
            )
        part = pending.get(file.name)
        if part and (found[_SETTINGS], found.get(_DIGEST)) == (settings.encode(), f"{part.digest:x}".encode()):
            del pending[file.name]
        elif used:
            raise ResumeError(
                f"{folder}: training has begun on these rows, and data.train, refine.*, a prompt file, a model or "
                "model.context has changed since; put that back, or start a new run with --run-dir"
            )
        else:
            (folder / SUMMARY).unlink(missing_ok=True)
            file.unlink()
    return list(pending.values())


def read_refined(files: Iterable[Path], columns: list[str] | None = None) -> Iterator[Any]:
    """Yields the rows of Parquet files of refined answers as dicts, in order, limited to `columns` if given.

    Raises `DataError` naming the file.
    """
    for file in files:
        try:
            with pq.ParquetFile(file) as parquet:
                if missing := [name for name in columns or () if name not in parquet.schema_arrow.names]:
                    raise DataError(f"{file}: column `{missing[0]}` is missing; it is not a refined data set")
                for batch in parquet.iter_batches(batch_size=512, columns=columns):
                    yield from batch.to_pylist()
        except (pa.ArrowException, OSError) as error:
            raise DataError(f"{file}: not a readable Parquet file ({first_line(error)})") from error


def with_refined_answers(rows: RowTable, folder: Path) -> RowTable:
    """Returns `rows` with the accepted rewrites and the fused answers that stage 1 has written for them in `folder`.

    An unsolved row has neither, so that `with_targets` leaves it out.
    """
    refined = read_refined(part_files(folder), ["rewrite", "accepted", "refused", "fused"])
    table = RowTable()
    table.write(
        replace(
            row,
            rewrite=found["rewrite"] if found["accepted"] else None,
            fused=None if found["refused"] == UNSOLVED else found["fused"],
        )
        for row, found in zip(rows, refined, strict=True)
    )
    return table


def with_targets(rows: RowTable, config: Config) -> RowTable:
    """Returns the refined `rows` that a method trains on. Only one that trains on gold answers gets unsolved rows,
    and only one that samples for a teacher gets prompts without an answer.

    Raises:
        DataError: if no row is left.
    """
    rows = rows if config.plan.table.response is Response.sampled else rows.answered()
    if not (config.refine.enabled and config.refine.solve) or config.target is Target.gold or rows.fused == len(rows):
        return rows
    if not rows.fused:
        raise DataError(
            f"data.train={config.data.train}: stage 1 solved none of the {len(rows):,} problems, so there is nothing "
            "to train on; name a stronger model in refine.fuser, or train the bare results with distill.target=gold"
        )
    return rows.without({row.index for row in rows if row.fused is None})


def write_summary(folder: Path, summary: dict[str, Any]) -> None:
    """Writes the statistics of answer refinement (stage 1) to `folder` as JSON, which marks that stage as finished.

    Raises `RaftError`.
    """
    write_whole(folder / SUMMARY, json.dumps(summary, indent=2, ensure_ascii=False) + "\n")


def answer_source(row: RefinedRow | dict[str, Any]) -> str:
    """Returns where a row's final training answer came from.

    This is `gold` for the data set's own answer, `rewrite` for the model's rewording, `fuse` for a merge of both, or
    any other source that the chosen candidate names.
    """
    if not row["accepted"] or row["fused"] == row["answer"]:
        return "gold"
    chosen = (candidate["source"] for candidate in row["candidates"] or [] if candidate["text"] == row["fused"])
    return next(chosen, "rewrite")


def summarise(rows: Iterable[RefinedRow]) -> dict[str, Any]:
    """Counts all rows, accepted rows, rejection reasons, answer sources and failures per judge, most frequent first."""
    number = accepted = 0
    counts: dict[str, Counter[str]] = {name: Counter() for name in ("refused", "sources", "judge_failures")}
    for row in rows:
        number += 1
        accepted += row["accepted"]
        scores = [score for candidate in row["candidates"] for score in candidate["scores"]]
        counts["refused"].update([row["refused"]] if row["refused"] is not None else [])
        counts["sources"].update([answer_source(row)])
        counts["judge_failures"].update(score["judge"] for score in scores if score["score"] is None)
    return {"rows": number, "accepted": accepted, **{name: dict(of.most_common()) for name, of in counts.items()}}


def describe_copies(rows: int, accepted: int, sources: dict[str, int]) -> str:
    """Returns a clause such as `, 27 of them a copy of the gold answer`, or an empty string if there are no copies.

    A copy is an accepted row whose refined answer is identical to the data set's original (gold) answer.

    A copy passes every filter but changes nothing.

    Args:
        sources: row counts by `answer_source`.
    """
    copies = sources.get("gold", 0) - (rows - accepted)
    return f", {copies:,} of them a copy of the gold answer" if copies > 0 else ""


def describe_solutions(sources: Mapping[str, int]) -> str:
    """Returns a clause such as ` (40 solved unaided, 8 solved by the fuser)`, or an empty string without solutions."""
    solved = [f"{sources[source]:,} solved {how}" for source, how in SOLUTION_SOURCES.items() if sources.get(source)]
    return f" ({', '.join(solved)})" if solved else ""


def describe_own_share(rows: int, sources: Mapping[str, int], unsolved: int) -> str:
    """Says what share of the trained answers stage 1 has written, and how to raise a small one.

    Args:
        sources: row counts by `answer_source`.
        unsolved: the rows that are left out of the training, which count as `gold` in `sources`.
    """
    written, trained = rows - sources.get("gold", 0), rows - unsolved
    by_fuser = sources.get(BY_FUSER, 0)
    said = f"Stage 1 wrote {written / max(1, trained):.0%} of the {trained:,} trained answers"
    said += f", {by_fuser:,} of them with the fuser." if by_fuser else "."
    if unsolved:
        said += f" {unsolved:,} of the {rows:,} problems have no solution, and are left out."
    if written >= FEW_OWN * rows:
        return said
    if unsolved:
        return f"{said} To solve more, name a stronger model in refine.fuser, or raise refine.attempts."
    return (
        f"{said} The others are trained as you wrote them, as in plain fine-tuning. For more in the model's own "
        "words, raise refine.attempts, or take a larger model.path or refine.rewriter."
    )


def describe_summary(summary: dict[str, Any], folder: Path) -> str:
    """Formats stage 1's summary: the refined rows, rejection reasons, failing roles, and how to retry failed requests.

    Args:
        folder: the folder of the refined rows.
    """
    said = f"{summary['accepted']:,} of {summary['rows']:,} rows have a refined answer"
    if writer := summary.get("fallback_model"):
        said += f" by {writer}"
    said += describe_copies(summary["rows"], summary["accepted"], summary.get("sources", {}))
    said += describe_solutions(summary.get("sources", {}))
    if unsolved := summary["refused"].get(UNSOLVED):
        said += f"; {unsolved:,} unsolved problems are not trained, and a stronger refine.fuser may solve them"
    if refused := ", ".join(f"{why} {count:,}" for why, count in summary["refused"].items() if why != UNSOLVED):
        said += f"; the others keep the gold answer ({refused})"
    if 2 * summary["refused"].get(BELOW_TAU, 0) > summary["rows"]:
        said += "; most are below refine.tau: try 0.7 for English answers with wordllama (docs/methods.md)"
    if summary["refused"].get(CODE) == summary["rows"]:
        said += "; code and JSON are not reworded: refine.enabled=false distill.target=gold saves this stage"
    if LABEL in summary["refused"]:
        said += "; the answers are labels, which stay as they are"
    if TRIAL in summary["refused"]:
        outcomes = ", ".join(f"{outcome} {count}" for outcome, count in summary.get("trial", {}).items())
        said += (
            f"; next to no rewrite of a sample passed ({outcomes}), so no more were written: name a stronger "
            "refine.rewriter, or set refine.by_kind=false to try every row"
        )
    for role, what in summary.get("mostly", {}).items():
        limit = "judge_max_new_tokens" if role.startswith("judge ") else "max_new_tokens"
        said += {
            "truncated": f"; most texts of {role} were cut off, thinking included: raise refine.{limit}",
            "too_long": f"; most prompts of {role} did not fit: raise its context, or lower refine.{limit}",
            "failed": f"; most requests to {role} failed",
        }[what]
    for judge, count in summary["judge_failures"].items():
        said += f"; judge {judge} gave no score to {count:,} of the candidates"
    if FAILED in summary["refused"]:
        said += (
            f"; what failed is asked for again if you remove {folder} and go on with --resume before anything trains"
        )
    return said


def _content(table: pa.Table) -> str:
    """Returns a hash of a table's rows that is independent of their layout in memory or on disk."""
    digest = hashlib.sha256()
    for row in table.to_pylist():
        digest.update(json.dumps(row, sort_keys=True).encode() + b"\n")
    return digest.hexdigest()
