"""A run's records: `metrics.jsonl`, `evaluations.jsonl`, `trace.jsonl` and `spans.jsonl`, written by one process, by
line, and what its trackers get of them."""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from raft_ray.config import Config
from raft_ray.distill.order import RowOrder, SampleId
from raft_ray.distill.trajectory import SampleInfo
from raft_ray.runs.spans import Span, read_span
from raft_ray.runs.trackers import Outcome, Trackers, scalars_of
from raft_ray.storage.files import writing
from raft_ray.storage.json_files import append_lines, drop_steps, read_lines

MEMORY_KILL = "killed for memory"
"""The type of the event in which Ray kills processes of the run."""
EVALUATIONS = "evaluations.jsonl"
PHASES = (
    *("rollout", "teacher", "load", "dispatch"),  # of the other roles, which may overlap the learner's
    *("wait", "forward_backward", "optimizer", "sync", "checkpoint", "total"),
)
"""The phases into which a step's `seconds` are broken down."""


class RunRecords:
    """Writes a run's JSONL records. See `docs/files.md` for their fields.

    Args:
        run_dir: the run folder, which is created if it is missing.
        order: the rows that each step trains on.
        trackers: receive every line of `metrics.jsonl`.
    """

    def __init__(self, run_dir: str | Path, order: RowOrder, trackers: Trackers | None = None) -> None:
        self._dir = Path(run_dir)
        self._order = order
        self._trackers = trackers
        with writing(self._dir):
            self._dir.mkdir(parents=True, exist_ok=True)
        self.last: dict[str, Any] | None = None
        """The last step's metrics, to be shown; between steps that rehearse, with the latest rehearsal KL."""
        self.notices: list[str] = []
        """What the user is told on the terminal."""
        self._spans: list[Span] = []
        self._began: float | None = None
        """Seconds by which this process began after the run did; unknown before the first `rewind`."""
        self._coming: dict[str, Any] = {"step": 0}
        """What trackers get with the next step: the evaluation of the weights that it begins with."""

    def rewind(self, step: int) -> None:
        """Removes the metrics, traces and timings from `step` on from the run's JSONL files, and rewinds the trackers.

        A resumed run writes them again, so each line stays unique.
        """
        # Evaluation `step` measures the weights after `step` steps, from which the run resumes, so it is kept.
        for name, end in (("metrics.jsonl", step), ("trace.jsonl", step), (EVALUATIONS, step + 1)):
            drop_steps(self._dir / name, end)
        if self._trackers:
            *tracked, self._coming = _tracked_lines(self._dir)
            self._trackers.rewind(step, tracked)
        self._spans = [span for span in self._spans if span.step < step]
        path = self._dir / "spans.jsonl"
        # Of a step's spans those of the learners are written last; others of later steps are not there yet.
        last = drop_steps(path, step, lambda line: line.get("who") == "learner")
        if self._began is None:
            self._began = max((read_span(str(path), line).end for line in last), default=0.0)

    def span(self, span: Span) -> None:
        """Buffers a span of an actor's activity until its step is written to `spans.jsonl`, or until `close`.

        Its times are seconds since this process began the run. After a resume they are shifted to follow the previous
        process's spans.
        """
        self._spans.append(span)

    def quarantined(self) -> list[int]:
        """Returns the rows quarantined for repeatedly crashing engines, including those from before a resume."""
        return [line["row"] for _, line in read_lines(self._dir / "quarantined.jsonl", ["row"])]

    def quarantine(self, row: int, step: int, cause: str) -> None:
        """Appends to `quarantined.jsonl` a training example that is skipped because actors repeatedly died on it."""
        append_lines(self._dir / "quarantined.jsonl", [{"row": row, "step": step, "cause": cause}])

    def event(self, what: str, who: str, node: str, text: str) -> None:
        """Appends an event about the actor `who` to `events.jsonl`.

        `what` is its type: `lost`, `given up`, `scale`, etc.
        """
        write_event(self._dir, what, who, node, text)

    def notice(self, text: str, who: str) -> None:
        """Tell the user something about the run: in its events, and on the driver's terminal."""
        self.event("notice", who, "", text)
        self.notices.append(text)

    def add(
        self, step: int, infos: Sequence[SampleInfo], record: dict[str, Any], quarantined: Collection[SampleId] = ()
    ) -> dict[str, Any]:
        """Writes a step's metrics, trace and spans, and returns its line of `metrics.jsonl`.

        Args:
            infos: the step's samples, empty without rollouts.
            record: the learner's metrics. Its `resting`, if any, holds the learned samples that the step left out.
            quarantined: the step's samples that were quarantined and therefore not trained on.
        """
        sample_ids = [sample_id for sample_id in self._order.batch_of(step) if sample_id not in quarantined]
        resting = record.get("resting")
        ages = [step - info.version for info in infos]
        own = [info for info in infos if self._order.owns(info.sample_id)]
        rows, tokens = sum(map(self._order.owns, sample_ids)), sum(info.length for info in infos)
        line: dict[str, Any] = {
            "step": step,
            "epoch": sample_ids[0].epoch,
            **{key: value for key, value in record.items() if key != "resting"},
            **({} if resting is None else {"resting_rows": len(resting)}),
            "rows": rows,
            "response_length": _mean([info.length for info in own]),
            "truncated": _mean([float(info.truncated) for info in own]),
            "teacher_mass": _mean([info.teacher_mass for info in own]),
            "staleness": _mean(ages),
            "staleness_max": max(ages, default=None),
            "staleness_rows": {str(age): ages.count(age) for age in sorted(set(ages))} or None,
            "target_bytes_per_token": sum(i.target_bytes for i in infos) / tokens if tokens else None,
            "seconds": {phase: round(record["seconds"].get(phase, 0.0), 4) for phase in PHASES},
        }
        for part in self._order.parts[1:]:
            of_part = [info for info in infos if part.owns(info.sample_id)]
            line |= {
                f"{part.stream.name}_rows": sum(map(part.owns, sample_ids)),
                f"{part.stream.name}_length": _mean([info.length for info in of_part]),
                f"{part.stream.name}_truncated": _mean([float(info.truncated) for info in of_part]),
            }
        append_lines(self._dir / "metrics.jsonl", [line])
        by_id = {info.sample_id: info for info in infos}
        traces = [
            _trace(step, each, by_id.get(each))
            | ({} if self._order.owns(each) else {"rehearsal": True, self._order.stream_of(each).name: True})
            | ({"resting": True} if each in (resting or ()) else {})
            for each in sample_ids
        ]
        append_lines(self._dir / "trace.jsonl", traces)
        self._write_spans(step)
        if self._trackers:
            self._trackers.log(line | self._coming)
        self._coming = {"step": step + 1}
        for name in (part.stream.name for part in self._order.parts[1:]):
            if self.last and not line[f"{name}_rows"]:  # The progress bar keeps the last loss of a skipped stream.
                line[f"{name}_kl"] = self.last.get(f"{name}_kl")
        self.last = line
        return line

    def add_evaluation(self, line: dict[str, Any]) -> None:
        """Appends validation scores measured during training to `evaluations.jsonl`.

        Experiment trackers receive them with the next step's metrics.
        """
        append_lines(self._dir / EVALUATIONS, [line])
        self._coming["evaluation"] = line

    def close(self, outcome: Outcome = "finished", replay: bool = False) -> None:
        """Writes the remaining spans and closes the trackers.

        Args:
            replay: first send the trackers the steps that a crashed process wrote to the files.
        """
        if replay:
            self.rewind(self._order.steps)
        self._write_spans(math.inf)
        if self._trackers:
            if "evaluation" in self._coming:
                self._trackers.log(self._coming)
            self._trackers.close(self._order.steps if replay else 0, outcome)

    def _write_spans(self, last: float) -> None:
        """Appends the buffered spans of all steps up to `last` to `spans.jsonl`."""
        began, due = self._began or 0.0, [span for span in self._spans if span.step <= last]
        self._spans = [span for span in self._spans if span.step > last]
        shifted = [replace(span, start=span.start + began, end=span.end + began) for span in due]
        if shifted:
            append_lines(self._dir / "spans.jsonl", [span.to_json() for span in shifted])


def _trace(step: int, sample_id: SampleId, info: SampleInfo | None) -> dict[str, Any]:
    """Returns a trained row's line of `trace.jsonl`. The sampling fields are None if nothing was sampled for it."""
    line: dict[str, Any] = {"epoch": sample_id.epoch, "step": step, "row": sample_id.row}
    line |= {
        "version": info and info.version,
        "response_length": info and info.length,
        "rollout": info and info.rollout,
    }
    return line | ({"versions": info.versions} if info and info.versions else {})


def read_memory_kills(run_dir: Path) -> list[str]:
    """Returns the line of each event in which Ray killed processes of the run for lack of memory."""
    lines = (line for _, line in read_lines(run_dir / "events.jsonl"))
    return [str(line.get("text")) for line in lines if line.get("what") == MEMORY_KILL]


def write_event(run_dir: Path, what: str, who: str, node: str, text: str) -> None:
    """Appends a timestamped event to the run's `events.jsonl`: its type (`what`), process (`who`), host and message."""
    at = datetime.now(UTC).isoformat(timespec="milliseconds")
    append_lines(run_dir / "events.jsonl", [{"at": at, "what": what, "who": who, "node": node, "text": text}])


def read_evaluations(run_dir: Path) -> list[dict[str, Any]]:
    """The evaluations that were made while a method trained, in their order; none without any. Raises `RaftError`."""
    return [line for _, line in read_lines(run_dir / EVALUATIONS, ["step"])]


def _tracked_lines(run_dir: Path) -> list[dict[str, Any]]:
    """Returns the lines to send to trackers: one per finished step, and a last one for the upcoming step.

    Each has the step's metrics and, under `evaluation`, any evaluation of the weights that the step starts from.

    Raises:
        RaftError: if the records cannot be read.
    """
    metrics = [line for _, line in read_lines(run_dir / "metrics.jsonl", ["step"])]
    evaluations = {line["step"]: {"evaluation": line} for line in read_evaluations(run_dir)}
    return [line | evaluations.get(line["step"], {}) for line in [*metrics, {"step": len(metrics)}]]


def track_evaluation(config: Config, folder: Path, scores: Mapping[str, float], base: Mapping[str, float]) -> list[str]:
    """Logs a training's final evaluation, and any steps that are missing, to its trackers.

    Args:
        scores: the model's scores by name, logged as `eval/domain/accuracy` and so on.
        base: the base model's scores, logged under `eval/base/`.

    Returns:
        A message for each tracker that failed.

    Raises:
        RaftError: if `metrics.jsonl` cannot be read.
    """
    *lines, last = _tracked_lines(folder)
    if "evaluation" in last:
        lines.append(last)
    trackers = Trackers(config, folder)
    trackers.rewind(len(lines), lines)
    trackers.evaluated(scalars_of({"eval": {**scores, "base": base}}))
    trackers.close(len(lines))
    return trackers.failures()


def has_begun(folder: Path) -> bool:
    """Returns whether the training in `folder` has taken a step, after which its inputs must stay as they are."""
    return (folder / "model").exists() or steps_done(folder) > 0


def steps_done(run_dir: str | Path) -> int:
    """Optimizer steps that `metrics.jsonl` of a run folder has on record; 0 without one. Raises `RaftError`."""
    return sum(1 for _ in read_lines(Path(run_dir) / "metrics.jsonl", ["step"]))


def missing_steps(run_dir: Path, step: int) -> dict[str, int]:
    """Counts how many of the first `step` steps are missing from `metrics.jsonl` and from `trace.jsonl`.

    Returns:
        The counts by file name, without complete files.

    Raises:
        RaftError: for a malformed line. `spans.jsonl` is checked too, since the report would fail on it.
    """
    found = {}
    for name in ("metrics.jsonl", "trace.jsonl"):
        there = {line["step"] for _, line in read_lines(run_dir / name, ["step"])}
        if missing := len(set(range(step)) - there):
            found[name] = missing
    for where, line in read_lines(run_dir / "spans.jsonl"):
        read_span(where, line)
    return found


def _mean(values: Sequence[float]) -> float | None:
    return sum(values) / len(values) if values else None
