"""Times the actors and learners: activity spans for the records, seconds per phase of a step, and throughput.

Knows nothing about rows or calls; `actors.distill.pipeline` tells it what begins and ends, and a learner its `Clock`.
"""

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ray.util.metrics import Gauge

from actors.distill.actor_group import Activity, ActorState
from actors.runtime.remote import Limits
from raft_ray.config import LearnerConfig, TrainingPlan
from raft_ray.distill.elastic import Load, bottleneck
from raft_ray.runs.records import RunRecords
from raft_ray.runs.spans import Span, loads
from raft_ray.runs.trackers import scalars_of

MIN_TIMED_STEPS = 3
RECENT_STEPS = 20
"""The number of recent steps used for throughput and bottleneck advice."""
WORK = ("scores", "trains")
"""Prefixes of the states in which a learner rank computes, rather than waits for the pipeline."""


class Metrics:
    """Measures the time that each actor spends on each activity, and derives throughput and utilisation.

    Times are seconds since the pipeline actor started. Every timed interval is written to `records`.
    """

    def __init__(self, records: RunRecords) -> None:
        self.limits = Limits()
        """Adaptive timeouts, derived from the durations of earlier calls."""
        self.ranks: dict[int, tuple[str, float]] = {}
        """What each learner rank does, and since when."""
        self._records = records
        self._zero = time.perf_counter()
        self._spans: deque[Span] = deque(maxlen=20_000)
        self._steps: deque[tuple[float, dict[str, Any]]] = deque(maxlen=RECENT_STEPS)
        self.work: dict[int, dict[str, dict[str, float]]] = defaultdict(lambda: defaultdict(lambda: defaultdict(float)))
        """Seconds for steps that are not done, by step, phase and actor."""

    def now(self) -> float:
        """Seconds since this process began."""
        return time.perf_counter() - self._zero

    @contextmanager
    def doing(self, actor: ActorState, what: Activity, step: int) -> Iterator[Callable[[], float]]:
        """Sets an actor's state and records the block as a span. Yields a function that returns the elapsed seconds."""
        actor.now(what)
        start = self.now()
        yield lambda: self.now() - start
        self._note(Span(actor.name, what.value, step, start, self.now()))

    def rank_does(self, rank: int, what: str) -> None:
        """Records a learner rank's new state. The duration of the work it has just ended updates the step timeout."""
        before, since = self.ranks.get(rank, ("", 0.0))
        now = self.now()
        if before.startswith(WORK):
            self.limits.took("train", now - since)
        self.ranks[rank] = what, now

    def overdue(self, learner: LearnerConfig) -> str | None:
        """Returns a warning about a learner whose step takes too long, or None. Adding learners would not help then."""
        limit = self.limits.of("train", learner.timeout)
        for rank, (what, since) in sorted(self.ranks.items()):
            if what.startswith(WORK) and (silent := self.now() - since) > limit:
                return (
                    f"learner-{rank} {what} and has not been heard of for {silent:.0f} s (limit {limit:.0f} s): it "
                    "hangs, or waits for a rank that does; Ray Train starts the learners again when a process is silent"
                )
        return None

    def learned(self, step: int, seconds: dict[str, float]) -> None:
        """Records a time interval in `spans.jsonl` for each phase of the training step that has just ended.

        `seconds` has the phases' durations in the order in which they ran, and their `total`.
        """
        at = self.now() - seconds.get("total", 0.0)
        for phase, length in seconds.items():
            if phase != "total":
                what = Activity.SCORING.value if phase == "teacher" else phase
                self._note(Span("learner", what, step, at, at + length))
                at += length

    def worked(self, step: int, phase: str, who: str, seconds: float) -> None:
        """Adds `seconds` to the time that actor `who` has spent on a phase of `step`."""
        self.work[step][phase][who] += seconds

    def phases(self, step: int) -> dict[str, float]:
        """Returns and forgets the seconds spent on each phase of a finished step, such as `rollout` or `teacher`.

        Actors work in parallel, so a phase's time is that of its busiest actor.
        """
        return {phase: max(actors.values()) for phase, actors in self.work.pop(step, {}).items()}

    def step_done(self, metrics: dict[str, Any]) -> None:
        self._steps.append((self.now(), metrics))

    def rates(self) -> dict[str, float]:
        """`steps_per_minute`, `rows_per_second` and `tokens_per_second` of the last steps; empty before the second."""
        if len(self._steps) < 2:
            return {}
        seconds = max(1e-9, self._steps[-1][0] - self._steps[0][0])
        done = [metrics for _, metrics in self._steps][1:]
        return {
            "steps_per_minute": 60 * len(done) / seconds,
            "rows_per_second": sum(metrics["rows"] for metrics in done) / seconds,
            "tokens_per_second": sum(metrics["tokens"] for metrics in done) / seconds,
        }

    def seconds_per_step(self, together: int, *, scores_once: bool = False) -> float | None:
        """Returns the mean duration of the last steps, or None while too few are done.

        Args:
            together: the number of steps that may be sampled in one call. Only the first of them waits for it, so the
                mean is taken over whole groups.
            scores_once: the teacher scores stored responses, most of them in the first steps, and later only looks them
                up. The learners' waits in the first epoch are then left out.
        """
        together = min(together, RECENT_STEPS - 1)
        count = (len(self._steps) - 1) // together * together
        if count < MIN_TIMED_STEPS:
            return None
        seconds = self._steps[-1][0] - self._steps[-1 - count][0]
        if scores_once:
            seconds -= sum(line["seconds"]["wait"] for _, line in list(self._steps)[-count:] if not line["epoch"])
        return max(0.0, seconds) / count

    def advice(self, plan: TrainingPlan) -> str | None:
        """Returns advice on the role that is the bottleneck of recent steps, or None before two steps are done.

        Only completed steps count, since the learners report their times at the end of a step.
        """
        recent = loads(self._spans, self._steps[0][0], self._steps[-1][0]) if self._steps else {}
        found = bottleneck(recent, overlap=plan.sync.max_staleness > 0, sleep_mode=plan.takes_turns)
        return found.advice if found else None

    def loads(self, since: float) -> dict[str, Load]:
        """Returns the utilisation of rollout actors, teachers and learners from the time `since` until now.

        `since` is in seconds after the pipeline actor started.
        """
        return loads(self._spans, since, self.now())

    def _note(self, span: Span) -> None:
        self._spans.append(span)
        self._records.span(span)


class Gauges:
    """Exports the last step's metrics as Ray gauges, for a cluster's Prometheus.

    `seconds/wait` of `scalars_of` becomes `ray_raft_seconds_wait{run="RUN_DIR"}`. Ray reports the gauges every ten
    seconds while this process lives.
    """

    def __init__(self, run_dir: Path) -> None:
        self._tags = {"run": str(run_dir)}
        self._gauges: dict[str, Gauge] = {}

    def set(self, line: Mapping[str, Any]) -> None:
        """Updates the gauges from a line of `metrics.jsonl`.

        A gauge missing from the line keeps its old value. Row counts by staleness omit zeros, so they are not exported.
        """
        for key, value in {"step": line["step"], **scalars_of({**line, "staleness_rows": None})}.items():
            if key not in self._gauges:
                name = "raft_" + key.replace("/", "_")
                self._gauges[key] = Gauge(name, f"{key} of raft-ray's metrics.jsonl", ("run",))
            self._gauges[key].set(value, self._tags)


class Clock:
    """A stopwatch for the phases of a learner's step.

    `lap(name)` ends a phase that began at the last `lap` or `skip`. `skip` discards the time since then.

    Args:
        synchronize: waits for the device, whose queued work would otherwise count toward the next phase.
    """

    def __init__(self, synchronize: Callable[[], None] = lambda: None) -> None:
        self._synchronize = synchronize
        self._laps = {"checkpoint": 0.0}
        self.skip()

    def lap(self, name: str) -> None:
        self._synchronize()
        self._laps[name] = self._laps.get(name, 0.0) + time.perf_counter() - self._last
        self.skip()

    def skip(self) -> None:
        self._last = time.perf_counter()

    def step_done(self) -> dict[str, float]:
        """Returns and resets the seconds per phase and their `total`, including the previous step's checkpoint."""
        laps, self._laps = self._laps, {"checkpoint": 0.0}
        return {**laps, "total": sum(laps.values())}
