"""Gives back the memory that a process has freed, so that the roles of a large model can take turns in one machine.

Processes on a CPU keep freed memory (`actors.runtime.cpu_settings`), since new pages would slow a short step down.
"""

import ctypes
import time
from collections.abc import Iterator
from contextlib import contextmanager

from raft_ray.system.machine import memory

SHORT_SHARE = 0.25
"""Memory is short if less than this share of it is free."""
LONG_SECONDS = 5.0
"""Beside work that takes this long, touching its pages anew costs little."""


def release_freed_memory() -> None:
    """Returns the free pages of this process's heap to the system. It does nothing without glibc."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


def release_if_short() -> None:
    """Releases the freed memory if the machine is short of it, since the role whose turn comes next may need it."""
    total, free = memory()
    if free < SHORT_SHARE * total:
        release_freed_memory()


@contextmanager
def released_if_long() -> Iterator[None]:
    """Releases the freed memory after a block that has taken more than `LONG_SECONDS`."""
    begun = time.monotonic()
    yield
    if time.monotonic() - begun > LONG_SECONDS:
        release_freed_memory()
