"""Records how long the work before and after a training's steps takes, in `RUN/logs/timeline.log`.

All processes of a run append to that file, one line for each piece of work when it ends:

    14:02:31.4    3.2 s  teacher-0    loads the model

A process keeps its lines until it knows its run folder. The steps themselves are in `spans.jsonl`.
"""

import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path

from raft_ray.storage.files import not_linked

FILE = "timeline.log"

_waiting: deque[tuple[datetime, float, str]] = deque(maxlen=100)
_writer: tuple[Path, str] | None = None
"""The file, and the name under which this process appears in it."""


def open_timeline(logs: Path, who: str) -> None:
    """Sends this process's lines to the timeline in the folder `logs`. Raises `RaftError` if that file is a link."""
    global _writer
    _writer = not_linked(logs / FILE), who
    _flush()


def close_timeline() -> None:
    """Stops writing to the timeline, in a process that outlives its run."""
    global _writer
    _writer = None


def note(what: str, seconds: float = 0.0) -> None:
    """Adds a line about work that has just ended after `seconds`."""
    _waiting.append((datetime.now().astimezone(), seconds, what))
    _flush()


@contextmanager
def timed(what: str) -> Iterator[None]:
    """Adds a line with the duration of the block, or of the decorated function, unless it raises."""
    start = time.perf_counter()
    yield
    note(what, time.perf_counter() - start)


def _flush() -> None:
    if _writer is None:
        return
    path, who = _writer
    # A full disk is reported by the next write that matters, and another thread may have taken the last line.
    with suppress(OSError, IndexError), path.open("a") as file:
        while _waiting:
            end, seconds, what = _waiting.popleft()
            file.write(f"{end:%T}.{end.microsecond // 100_000} {seconds:6.1f} s  {who:<12} {what}\n")
