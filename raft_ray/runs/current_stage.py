"""Keeps the count of the stage that a driver works on in its run folder, where `raft-ray status` reads it."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from raft_ray.errors import RaftError
from raft_ray.storage.files import write_whole
from raft_ray.storage.json_files import read_json

FILE = "stage.json"
WRITE_SECONDS = 2.0
"""The least time between two writes within a stage."""


@contextmanager
def noting_stage(run_dir: Path) -> Iterator[Callable[[str, int, int], None]]:
    """Yields a function that takes a stage's name, its count and its total. The file is removed after the block."""
    last = ("", 0.0)

    def note(stage: str, done: int, total: int) -> None:
        nonlocal last
        if stage != last[0] or done == total or time.monotonic() - last[1] >= WRITE_SECONDS:
            last = stage, time.monotonic()
            with suppress(RaftError):  # The stage's own files will name a full disk.
                write_whole(run_dir / FILE, json.dumps({"stage": stage, "done": done, "total": total}))

    try:
        yield note
    finally:
        (run_dir / FILE).unlink(missing_ok=True)


def read_stage(run_dir: Path) -> dict[str, Any]:
    """Returns the `stage`, `done` and `total` that a run's driver has noted last, or nothing."""
    with suppress(RaftError, OSError):  # The driver may end at any moment.
        found = read_json(run_dir / FILE)
        if isinstance(found.get("done"), int) and isinstance(found.get("total"), int):
            return {key: found.get(key) for key in ("stage", "done", "total")}
    return {}
