"""Lets a Ray task or actor move a progress bar of the driver while a long call is still running.

The count travels through Ray's key-value store, so the callee needs no second thread and the run no further process.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from uuid import uuid4

import ray

from actors.runtime.ray_internals import kv_del, kv_get, kv_put
from actors.runtime.watch import repeated

POLL_SECONDS = 0.5


@dataclass
class RemoteCount:
    """A rising count that can be passed to a Ray call, and that the driver reads meanwhile."""

    key: str
    value: int = 0

    def set(self, value: int) -> None:
        """Raises the count to `value`. A lower value is ignored."""
        if value > self.value:
            self.value = value
            kv_put(self.key, str(value))


@contextmanager
def remote_count(report: Callable[[int], None]) -> Iterator[RemoteCount]:
    """Yields a count for a remote call to set, and passes its value to `report` from a thread during the block."""
    count = RemoteCount(f"raft-ray-count-{uuid4().hex}")

    def look() -> None:
        with suppress(ray.exceptions.RayError):  # The call itself reports what has happened to Ray.
            if value := kv_get(count.key):
                report(int(value))

    with repeated(look, POLL_SECONDS, "count"):
        yield count
    kv_del(count.key)
