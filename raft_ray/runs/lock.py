"""One run folder, one driver: `run.lock`, a file that its driver keeps alive, also on storage that hosts share.

The lease is filelock's, which takes the lock of a dead process of this machine at once. A holder elsewhere is alive as
long as the file's time moves. A driver that finds its lock taken over, after its machine slept for instance, stops.
"""

import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
from filelock import LeaseCompromise, SoftFileLease, Timeout

from raft_ray.errors import RaftError
from raft_ray.storage.files import make_private_folder, writing

LOCK = "run.lock"
BEAT = 3.0
"""Seconds between two heartbeats of the lock's holder."""
LEASE = 90.0
"""Seconds without a heartbeat after which the holder counts as dead."""
_STALE_SECONDS = 3600.0
"""The age in seconds at which a lock is broken without waiting. It allows for clock skew between machines."""


@contextmanager
def locked(run_dir: Path, say: Callable[[str], object]) -> Iterator[None]:
    """Holds a run folder's lock during the block. A missing folder is created, and removed again if it stays empty.

    Args:
        say: receives a message when waiting for a lock or taking over a dead driver's.

    Raises:
        RaftError: if a live driver holds the lock, or the folder is not writable.
    """
    new = [path for path in (run_dir, *run_dir.parents) if not path.exists()]
    with writing(f"run.dir={run_dir}"):
        make_private_folder(run_dir)
    path = run_dir / LOCK
    lock = SoftFileLease(path, lease_duration=LEASE, heartbeat_interval=BEAT, on_compromise=_stop)
    try:
        with writing(path):
            _acquire(lock, path, say)
        try:
            yield
        finally:
            lock.release()
    finally:
        with suppress(OSError):  # Not empty, as it should be after a run.
            for folder in new:
                folder.rmdir()


def is_held(run_dir: Path) -> bool:
    """Returns whether a live driver holds the folder's lock. One on another machine counts for `LEASE` seconds."""
    path = run_dir / LOCK
    try:
        holder = SoftFileLease(path, lease_duration=LEASE, heartbeat_interval=BEAT).owner
        if holder and holder.hostname.partition("?")[0] == socket.gethostname():
            return psutil.pid_exists(holder.pid)
        return time.time() - path.stat().st_mtime < LEASE
    except OSError:
        return False


def _acquire(lock: SoftFileLease, path: Path, say: Callable[[str], object]) -> None:
    holder = lock.owner
    who = f"process {holder.pid} on {holder.hostname.partition('?')[0]}" if holder else "another driver"
    beats: set[float] = set()

    def lives() -> bool:
        """Returns whether the lock's holder is alive: the lock file's mtime has changed since the first call."""
        if not beats:
            say(f"{path}: {who}; waits for a sign of life, at most {LEASE:g} s")
        # Open the file, since network file systems cache the timestamps of unopened files.
        with suppress(FileNotFoundError), path.open() as file:
            beats.add(os.fstat(file.fileno()).st_mtime)
        return len(beats) > 1

    with suppress(FileNotFoundError):
        if time.time() - path.stat().st_mtime > _STALE_SECONDS:
            lock.force_break()
    try:
        lock.acquire(timeout=LEASE + BEAT, poll_interval=BEAT / 10, cancel_check=lives)
    except Timeout:
        if len(beats) > 1:
            raise RaftError(
                f"run.dir={path.parent}: {who} is at work there; end it, or choose another folder with --run-dir"
            ) from None
        lock.force_break()  # NFS does not let filelock take an expired lock.
        lock.acquire(blocking=False)
    if holder or beats:
        say(f"{path}: its driver has gone ({who}); taken over")


def _stop(lost: LeaseCompromise) -> None:
    print(f"error: {lost.lock_file}: another driver may have taken over ({lost.error or lost.reason})", file=sys.stderr)
    # Signal the main thread, which may be blocked in C. Use SIGTERM, since background jobs may ignore SIGINT.
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
