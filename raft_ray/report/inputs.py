"""Reads and validates the files of a run folder for the report.

The schemas are in docs/files.md. A missing file gives None or an empty value, since a run need not refine or evaluate.
A malformed file raises a `RaftError` that names the file and the line, row or key.
"""

import reprlib
from array import array
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import numpy as np
from annotated_types import MinLen
from pydantic import BaseModel, StrictBool, StrictFloat, StrictInt, StrictStr, ValidationError, create_model

from raft_ray.compat.old_evaluations import upgrade_evaluation
from raft_ray.compat.old_fields import OLD_FILES
from raft_ray.compat.old_keys import translate
from raft_ray.config import settings
from raft_ray.distill.reference import ReferenceTrial, read_reference_trial
from raft_ray.errors import RaftError
from raft_ray.evaluate.ifeval import measure_against_base
from raft_ray.refine.gap import read_gap
from raft_ray.refine.schema import SUMMARY, part_files
from raft_ray.report.refine_facts import Facts, Record, read_facts
from raft_ray.report.words import in_order, shown_name
from raft_ray.runs.measured_rate import read_rate
from raft_ray.runs.records import EVALUATIONS, read_memory_kills
from raft_ray.runs.trained import read_trained
from raft_ray.storage.json_files import read_json, read_lines

ASIDE = {
    "bad_rows.jsonl": "could not be used",
    "gold_rows.jsonl": "kept their gold answers, since the others did not fit",
    "quarantined.jsonl": "were quarantined, since engines died on them",
}
"""The files that list skipped or specially treated rows, each with a phrase that says what happened to them."""
Blocks = dict[str, Record]
"""By model, its part of `eval.json`."""


@dataclass(frozen=True)
class Trace:
    """A summary of `trace.jsonl`. A sample is one use of a training row in a step."""

    samples: int
    rows: int
    repeats: int
    """Samples whose row had been trained on in the same epoch."""
    oldest: int | None
    """The maximum staleness of a sample in weight versions, or None if there were no rollouts."""


@dataclass(frozen=True)
class Run:
    """The config, training metrics and evaluation results of a run folder, from which its report is written.

    `metrics` is keyed by method name, and includes the main method.
    """

    folder: Path
    main: str
    config: dict[str, Any] | None
    metrics: dict[str, list[Record]] = field(default_factory=dict)
    trace: Trace | None = None
    """The main method's trace, or None if it has no samples."""
    evaluations: dict[str, list[Record]] = field(default_factory=dict)
    """The evaluations made during training, for each method that has any."""
    aside: dict[str, dict[str, int]] = field(default_factory=dict)
    """By method, how many rows each file of `ASIDE` lists; those without any are left out."""
    refined: Facts | None = None
    summary: Record = field(default_factory=dict)
    """The summary that stage 1 wrote when it finished."""
    gap: Record | None = None
    """The compatibility gap of the refined rows, if it was measured."""
    evaluation: dict[str, Record] = field(default_factory=dict)
    """`methods` of eval.json, in `in_order`; empty without one."""
    trained: Blocks = field(default_factory=dict)
    """By method, `raft_ray.json` of its model."""
    written: str | None = None
    """When the newest of the files was written."""
    reference: ReferenceTrial | None = None
    """How well the main method's teacher follows the reference answer, if that was measured."""
    measured_rate: float | None = None
    """The main method's learning rate, if it was measured (`learner.measure_lr`)."""
    memory_kills: list[str] = field(default_factory=list)
    """A line for each time that Ray killed processes of the run for lack of memory."""

    def setting(self, key: str) -> Any:
        """`config.yaml`'s value of a dotted key, or None where it is not there.

        For `learner.lr` it is the measured rate, if the run has one.
        """
        value = (key == "learner.lr" and self.measured_rate) or at(self.config, key)
        return None if value == settings.MISSING else value


def at(value: Any, key: str) -> Any:
    """Returns the value at a dotted key of nested dicts, or None if it is missing."""
    for part in key.split("."):
        value = value.get(part) if isinstance(value, dict) else None
    return value


def read_run(folder: Path) -> Run:
    """Reads everything that the report shows. Raises `RaftError` for a folder without a run or a malformed file."""
    if not folder.is_dir():
        raise RaftError(f"{folder}: no such run folder")
    parts, left = part_files(folder / "refined"), folder / "refined" / SUMMARY
    named, measured = folder / "config.yaml", folder / "eval.json"
    config = translate(settings.read(named)) if named.exists() else None
    evaluation = read_evaluation(measured) if measured.exists() else {}
    main = shown_name(str(evaluation.get("main") or at(config, "distill.method") or "run"), config)
    folders = {**{path.name: path for path in sorted(folder.glob("methods/*/"))}, main: folder}

    def each[T](read: Callable[[Path], T]) -> dict[str, T]:
        return {name: found for name in in_order(folders) if (found := read(folders[name]))}

    metrics = each(lambda place: read_metrics(place / "metrics.jsonl"))
    trace = read_trace(folder / "trace.jsonl")
    if not (config or evaluation or metrics or parts):
        raise RaftError(
            f"{folder}: not a run folder (no config.yaml, metrics.jsonl, eval.json or refined/*.parquet there)"
        )
    files = [named, measured, folder / "metrics.jsonl", *parts]
    written = [path.stat().st_mtime for path in files if path.exists()]
    return Run(
        folder,
        main,
        config,
        metrics,
        trace,
        memory_kills=read_memory_kills(folder),
        evaluations=each(lambda place: _read(place / EVALUATIONS, _MEANWHILE)),
        aside=each(_aside),
        refined=read_facts(folder / "refined", at(config, "refine.tau")),
        summary=_checked(_SUMMARY, read_json(left), str(left)) if left.exists() else {},
        gap=read_gap(folder / "refined"),
        evaluation={shown_name(name, config): block for name, block in evaluation.get("methods", {}).items()},
        trained=each(lambda place: vars(made) if (made := read_trained(place / "model")) else {}),
        written=f"{datetime.fromtimestamp(max(written), UTC):%Y-%m-%d %H:%M} UTC" if written else None,
        reference=read_reference_trial(folder),
        measured_rate=read_rate(folder),
    )


def read_metrics(path: Path) -> list[Record]:
    """Returns the lines of `metrics.jsonl` in order, or an empty list if the file is missing."""
    return _read(path, _Step)


def read_trace(path: Path) -> Trace | None:
    """Summarises `trace.jsonl`, holding 16 bytes per sample. Returns None if the file is missing or has no samples."""
    epochs, rows = array("q"), array("q")
    oldest: int | None = None
    for where, line in read_lines(path, ["step", "epoch", "row"]):
        is_domain = not _checked(_SAMPLE, line, where).get("rehearsal")
        if is_domain:
            epochs.append(line["epoch"])
            rows.append(line["row"])
        if (is_domain or line.get("rollout")) and (version := line.get("version")) is not None:
            oldest = max(oldest or 0, line["step"] - version)
    if not rows:
        return None
    places = np.asarray(epochs) * (max(rows) + 1) + np.asarray(rows)
    return Trace(len(rows), len(np.unique(rows)), len(rows) - len(np.unique(places)), oldest)


def _aside(folder: Path) -> dict[str, int]:
    files = {name: name if (folder / name).exists() else OLD_FILES.get(name, name) for name in ASIDE}
    return {name: count for name, file in files.items() if (count := sum(1 for _ in read_lines(folder / file)))}


def read_evaluation(path: Path) -> dict[str, Any]:
    """Reads and validates `eval.json`, and sorts its methods for display. Raises `RaftError`."""
    anew = "remove it to measure all models anew"
    value = read_json(path, anew)
    with suppress(KeyError, TypeError, ValueError, AttributeError):  # The check names what a damaged file lacks.
        if upgrade_evaluation(value):
            measure_against_base(value["methods"])
    _checked(_EVALUATION, value, str(path), anew)
    return {**value, "methods": {name: value["methods"][name] for name in in_order(value["methods"])}}


def _read(path: Path, shape: type[BaseModel]) -> list[Record]:
    return [_checked(shape, line, where) for where, line in read_lines(path, ["step"])]


def _checked(shape: type[BaseModel], value: Record, where: str, fix: str = "repair or delete it") -> Record:
    """Returns `value` if it matches the schema, and otherwise raises a `RaftError` that names the key."""
    try:
        shape.model_validate(value)
    except ValidationError as error:
        first = error.errors()[0]
        key, wanted = ".".join(map(str, first["loc"])), _WANTED.get(first["type"], "an object")
        raise RaftError(f"{where}: `{key}` must be {wanted}, found {reprlib.repr(first['input'])}; {fix}") from error
    return value


_WANTED = {
    "missing": "there",
    "float_type": "a number",
    "int_type": "a whole number",
    "list_type": "a list",
    "string_type": "a text",
    "too_short": "an object with an entry per method",
}
"""The description of the expected value for each of pydantic's error types."""


class _Step(BaseModel, extra="allow"):
    """The schema that validates one training step's line of `metrics.jsonl`."""

    seconds: dict[str, StrictFloat] | None = None
    staleness_rows: dict[str, StrictInt] | None = None
    __pydantic_extra__: dict[str, StrictFloat | None]


def _shape(*numbers: str, **others: Any) -> Any:
    """Builds a pydantic model that validates a JSON object from a run's files.

    `numbers` names the keys that must hold numbers. `others` give further keys a type, or a (type, default) pair.
    """
    fields: dict[str, Any] = {**dict.fromkeys(numbers, StrictFloat), **others}
    return create_model("Shape", **fields)


_List: Any = list
_Dict: Any = dict
_NULLABLE = StrictFloat | None
_SAMPLE = _shape(version=(StrictInt | None, None))
"""A line of trace.jsonl."""
_MEANWHILE = _shape(
    "drift",
    accuracy=_NULLABLE,
    words=_NULLABLE,
    loss=(_NULLABLE, None),
    seconds=(_NULLABLE, None),
    of_base=_Dict[str, _NULLABLE],
)
"""A line of evaluations.jsonl."""
_SUMMARY = _shape(
    "seconds",
    stages=_Dict[str, _shape("seconds", rows_per_second=_NULLABLE)],
    models=_Dict[str, _shape("input_tokens", "output_tokens", "cost")],
    cache=_Dict[str, StrictInt],
    judge_failures=_Dict[str, StrictInt],
    prompts=_Dict[str, StrictStr],
)
"""The schema of `_summary.json`, which stage 1 writes when it finishes."""

_ANSWERS = _List[_shape(prompt=Any)]
_TURNS = _List[_shape(prompt=Any, judges=_Dict[str, _shape(score=_NULLABLE, reason=Any)])]
_JUDGES = _Dict[str, _shape("answered", failures=_Dict[str, StrictInt], usage=_Dict[str, StrictFloat])]
_CHANGED_FACT = _shape(
    prompt=StrictStr,
    fact=Any,
    base=Any,
    answer=Any,
    row=(_shape(prompt=Any, answer=Any) | None, None),
)
_FACTS = _shape("kept", "n", "asked", correct=_List[StrictBool], changed=_List[_CHANGED_FACT])
_MISSED_ROW = _shape(where=StrictStr, prompt=StrictStr, gold=StrictStr, answer=StrictStr, recalled=StrictBool)
_REPLY = _shape(prompt=StrictStr, answer=StrictStr, declined=StrictBool)
_PARTS = {
    "questions": _shape("n", source=StrictStr, rows=(StrictInt, 0), by_model=(StrictInt, 0)),
    "outcomes": _shape("declined", "wrong", "n"),
    "unanswerable": _shape("invented", "n", admitted=_List[StrictBool], answers=Annotated[_List[_REPLY], MinLen(1)]),
    "search": _shape("accuracy", "n", correct=_List[StrictBool]),
    "text": _Dict[str, _shape("score", "low", "high", "n", scores=_List[StrictFloat])],
    "recall": _shape("accuracy", "n", missed=_List[_MISSED_ROW]),
    "loss": _shape("nats", "n"),
    "use": _shape("accuracy", "n", correct=_List[StrictBool]),
    "facts": _shape(**dict.fromkeys(("far", "near", "system"), (_FACTS | None, None))),
    "domain": _shape(
        *("accuracy", "n"),
        metric=StrictStr,
        correct=_List[StrictBool],
        metrics=(_Dict[str, _shape("accuracy")] | None, None),
        judged=(_shape("unjudged", judges=_JUDGES) | None, None),
    ),
    "drift": _shape("kl", "kl_first", "top1_agreement", "tokens"),
    "ifeval": _shape(
        *("prompt_strict", "prompt_loose", "instruction_strict", "instruction_loose", "low", "high", "n", "samples"),
        **dict.fromkeys(("retention", "retention_low", "retention_high"), _NULLABLE),
        on_base=_shape("p", difference=_shape("mean")) | None,
        kinds=(_Dict[str, _shape("followed", "n", "share")] | None, None),
        correct=_List[StrictBool | StrictFloat],
    ),
    **dict.fromkeys(("domains", "mmlu"), _Dict[str, _shape("accuracy", "n", correct=_List[StrictBool])]),
    "tasks": _Dict[str, _shape("score", "low", "high", "n", metric=StrictStr, scores=_List[StrictFloat])],
    "task_values": _Dict[str, _shape("value", "n", metric=StrictStr)],
    "open": _shape(
        *("score", "n"),
        by_category=(_Dict[str, StrictFloat], {}),
        unjudged=(StrictInt, 0),
        judges=(_JUDGES, {}),
        scores=_List[StrictFloat],
    ),
    "hidden_context": _shape("answers", "n"),
    "token_limit": StrictInt,
    "too_long": _Dict[str, StrictInt],
    "truncated": _Dict[str, StrictFloat],
    "length": _shape("words_mean", "words_median", "n"),
    "weight_distance": _shape("total", layers=_Dict[str, StrictFloat]),
    "seconds": _Dict[str, StrictFloat],
    "answers": _ANSWERS,
    "general_answers": _ANSWERS,
    "open_answers": _List[_shape("score", turns=_TURNS)],
}
"""The schemas of the parts of a model's block (`M` in docs/files.md). Any part may be null."""
_EVALUATION = _shape(
    main=StrictStr,
    methods=Annotated[_Dict[str, _shape(**{key: (part | None, None) for key, part in _PARTS.items()})], MinLen(1)],
)
