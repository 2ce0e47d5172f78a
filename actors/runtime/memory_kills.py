"""Tells the user about each process of a run that Ray has killed for lack of memory.

Ray starts many of them again by itself, and the run goes on, so no error would ever name the cause of its slowness.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import ray

from actors.runtime.cluster import here, is_up
from actors.runtime.ray_internals import WorkerTableData, global_state
from actors.runtime.remote import killed_for_memory
from actors.runtime.terminal import tell
from actors.runtime.watch import repeated
from raft_ray.runs.records import MEMORY_KILL, write_event
from raft_ray.system.interrupts import interrupts

LOOK_SECONDS = 10.0


def memory_kills() -> set[str]:
    """Returns a line for each time that Ray has killed workers of this job for memory."""
    job = f"job ID={ray.get_runtime_context().get_job_id()}"
    table = global_state._connect_and_get_accessor().get_worker_table()
    details = (WorkerTableData.FromString(entry).exit_detail for entry in table)
    own = (text for text in details if any(job in line for line in text.splitlines() if "Selected to kill" in line))
    return set(filter(None, map(killed_for_memory, own)))


@contextmanager
def memory_kills_told(run_dir: Path) -> Iterator[None]:
    """Prints each kill during the block, and appends it to the run's events, from which the report lists it."""
    told = memory_kills()

    def look() -> None:
        with suppress(ray.exceptions.RayError):  # The run itself meets the loss of the cluster.
            for line in sorted(memory_kills() - told):
                told.add(line)
                tell([line])
                write_event(run_dir, MEMORY_KILL, "ray", here(), line)

    try:
        with repeated(look, LOOK_SECONDS, "memory-kills"):
            yield
    finally:
        if interrupts.received is None and is_up():
            look()
