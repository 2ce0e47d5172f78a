"""What each role of a training run did when, and how much of its time each worked.

A span is one piece of one actor's time: `rollout-0` generated for step 7 from second 12.3 to second 13.9. Pure
arithmetic on spans and their file, `spans.jsonl`.

    loads(read_spans(run / "spans.jsonl"), since, until)
    -> {"rollout": Load(...), "teacher": Load(...), "learner": Load(...)}
"""

import math
import re
from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated, Any, ClassVar

import numpy as np
from annotated_types import Predicate
from pydantic import TypeAdapter, ValidationError

from raft_ray.config.kinds import NonNegativeInt
from raft_ray.distill.elastic import Load
from raft_ray.errors import RaftError
from raft_ray.storage.json_files import read_lines

ROLES = ("rollout", "teacher", "learner")
"""The roles, in the order in which data flows through them."""

_JITTER = 1.0
"""The longest gap between two learner spans, in seconds, that does not count as a pause."""
_WHO = re.compile(rf"({'|'.join(ROLES)})(?:-(\d+))?")


@dataclass(frozen=True)
class Span:
    """A time interval that the actor `who` spent on the activity `what` for an optimizer step.

    `start` and `end` are seconds since the run's pipeline began. It is one line of `spans.jsonl` (`docs/files.md`).
    """

    __pydantic_config__: ClassVar = {"allow_inf_nan": False}

    who: Annotated[str, Predicate(_WHO.fullmatch)]
    what: str
    step: NonNegativeInt
    start: float
    end: float

    @property
    def role(self) -> str:
        """The actor's role, such as `rollout` for `rollout-3`."""
        return self.who.partition("-")[0]

    @property
    def order(self) -> tuple[int, int]:
        """Sorts by role, then by number: `rollout-2` before `rollout-10` before `teacher-0`."""
        role, _, number = self.who.partition("-")
        return ROLES.index(role), int(number or 0)

    def to_json(self) -> dict[str, Any]:
        """Returns the timed interval as a dict for `spans.jsonl`, with times rounded to a tenth of a millisecond."""
        return asdict(self) | {"start": round(self.start, 4), "end": round(self.end, 4)}


_ADAPTER = TypeAdapter(Span)


def read_spans(path: Path) -> Iterator[Span]:
    """Yields the actors' timed activity intervals from a `spans.jsonl` in file order; nothing if it is missing.

    A last line that a killed run left unfinished is dropped. Any other invalid line raises a `RaftError` that names the
    file and the line.
    """
    return (read_span(where, value) for where, value in read_lines(path))


def read_span(where: str, value: dict[str, Any]) -> Span:
    """Parses a JSON object as a span, ignoring extra keys. Raises `RaftError`, prefixed with `where`, if invalid."""
    try:
        span = _ADAPTER.validate_python(value)
        wrong: Any = None if span.start <= span.end else "end"
    except ValidationError as error:
        wrong = error.errors()[0]["loc"][0]
    if wrong:
        raise RaftError(f"{where}: not a span: `{wrong}` is {value.get(wrong)!r}; repair or delete it")
    return span


def loads(spans: Iterable[Span], since: float, until: float) -> dict[str, Load]:
    """Returns the utilisation of each role active between `since` and `until` (seconds), in the order of `ROLES`.

    An actor counts from its first span after start-up, and only up to its last span if its role continued without it.
    Joining late or leaving early therefore does not lower utilisation. Evaluations between steps are excluded, as are
    gaps between learner spans from restarts and resumes. Takes 16 bytes of memory per span.
    """
    times: defaultdict[str, defaultdict[str, array[float]]] = defaultdict(lambda: defaultdict(lambda: array("d")))
    steps: defaultdict[str, int] = defaultdict(int)
    paused, learned = array("d"), math.inf

    def covered(some: array[float], first: float, last: float) -> float:
        return _covered(some + paused, first, last) - _covered(paused, first, last)

    for span in spans:
        if span.who == "learner":
            paused.extend((learned, span.start) if span.start > learned + _JITTER else ())
            learned = span.end
        if span.what == "evaluate":
            paused.extend((span.start, span.end))
        elif span.what != "start" and span.start < until:
            times[span.who][span.what if span.what in ("wait", "score") else "work"].extend((span.start, span.end))
            steps[span.who] = max(steps[span.who], span.step)
    found: dict[str, Load] = {}
    for role in ROLES:
        there, busy, waiting, scoring, actors = 0.0, 0.0, 0.0, 0.0, 0
        own = [who for who in times if who.partition("-")[0] == role]
        final = max((steps[who] for who in own), default=0)
        for who in own:
            gone = steps[who] < final - 1
            first = max(since, min(min(some[::2]) for some in times[who].values()))
            last = min(until, max(max(some[1::2]) for some in times[who].values())) if gone else until
            if first < last:
                actors += not gone
                there += covered(array("d", (first, last)), first, last)
                busy += covered(times[who]["work"] + times[who]["score"], first, last)
                waiting += covered(times[who]["wait"], first, last)
                scoring += covered(times[who]["score"], first, last)
        if there:
            found[role] = Load(actors, _share(busy, there), _share(waiting, there), _share(scoring, there))
    return found


def training_window(begun: Mapping[int, float], spans: Iterable[Span]) -> tuple[float, float]:
    """Returns the `(since, until)` window from the start of the first training step to the start of the last.

    It excludes start-up and covers whole cycles of all roles, so that their utilisations are comparable. With fewer
    than two steps it covers all spans but start-up, and without spans it is `(0.0, 0.0)`.

    Args:
        begun: the result of `step_starts`.
    """
    if len(begun) > 1:
        return begun[min(begun)], begun[max(begun)]
    rest = [span for span in spans if span.what != "start"]
    return min((s.start for s in rest), default=0.0), max((s.end for s in rest), default=0.0)


def step_starts(spans: Iterable[Span]) -> dict[int, float]:
    """When the learners began to compute each step: seconds by step."""
    begun: dict[int, float] = {}
    for span in spans:
        if span.what == "forward_backward":
            begun[span.step] = min(span.start, begun.get(span.step, math.inf))
    return begun


def _covered(times: array[float], since: float, until: float) -> float:
    """Returns how many seconds between `since` and `until` lie in at least one time interval.

    `times` lists the intervals as start, end, start, end and so on. Overlaps count once.
    """
    intervals = np.reshape(times, (-1, 2)).clip(since, until)
    starts, ends = intervals[intervals[:, 0].argsort()].T
    reached = np.maximum.accumulate(np.append(since, ends))[:-1]
    return float((ends - np.maximum(starts, reached)).clip(0).sum())


def _share(part: float, whole: float) -> float:
    """Returns `part / whole`, clamped to [0, 1] against rounding errors."""
    return min(1.0, max(0.0, part / whole))
