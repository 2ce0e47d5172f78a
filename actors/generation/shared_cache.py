"""The cache of what models wrote, for workers on any node: one actor beside the run folder has the file.

    worker ── get, put, beat ──> CacheActor <── heard? ── driver ── kill ──> worker, which Ray Data starts again

The actor also hears from stage 1's workers that they live: Ray Data would wait without end for one that hangs.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

import ray

from actors.runtime.cluster import here, log_to_file, no_cpu_options, on_node
from actors.runtime.remote import Hung, get
from actors.runtime.watch import repeated
from raft_ray.errors import RaftError
from raft_ray.generation.cache import CACHE_FILE, CompletionStore, Counts
from raft_ray.generation.requests import Completion
from raft_ray.system.announce import announce

LIMIT = 120.0
"""Seconds for reading or writing the texts of a batch of rows."""
BEAT = 5.0
"""Seconds between a worker's heartbeats."""
SILENCE = 60.0
"""A worker counts as hung after this many seconds without a heartbeat."""
_NAME = "refine-cache"
_TIMEOUT = 300.0
"""The timeout in seconds for starting the cache actor, and for flushing SQLite's log when it closes."""

_log = logging.getLogger(__name__)


class CacheActor(CompletionStore):
    """Serves the completion cache from the run folder's node. A damaged file is reported by the first call."""

    def __init__(self, run_dir: str) -> None:
        super().__init__(Path(run_dir) / CACHE_FILE)
        log_to_file(Path(run_dir), _NAME)
        self._beats: dict[str, list[Any]] = {}

    def put(self, completions: Mapping[bytes, Completion], counts: Counts, call: bytes | None = None) -> None:
        announce(_NAME, "writing", completions=len(completions))
        super().put(completions, counts, call)

    def beat(self, name: str, worker: list[Any]) -> None:
        """Records a heartbeat of the worker `name`. `worker` is a list that holds its handle."""
        self._beats[name] = worker

    def heard(self) -> dict[str, list[Any]]:
        """Returns the handles, by name, of the workers that have sent a heartbeat since the last call."""
        found, self._beats = self._beats, {}
        return found


class RemoteStore:
    """Reads and writes cached model completions through the Ray actor that owns the cache file.

    A hung actor is killed, restarted by Ray, and asked once more.

    Args:
        who: the actor's name in error messages.
    """

    def __init__(self, actor: Any, who: str) -> None:
        self.actor, self._who = actor, who

    def get(self, keys: Sequence[bytes]) -> dict[bytes, Completion]:
        return self._call("get", keys)

    def put(self, completions: Mapping[bytes, Completion], counts: Counts) -> None:
        self._call("put", completions, counts, uuid4().bytes)

    def counts(self) -> Counts:
        return self._call("counts")

    def _call(self, method: str, *arguments: Any) -> Any:
        call = getattr(self.actor, method)
        try:
            return get(call.remote(*arguments), LIMIT, self._who)
        except Hung as hung:
            ray.kill(self.actor, no_restart=False)
            try:
                return get(call.remote(*arguments), LIMIT, self._who)
            except Hung:
                raise RaftError(f"{hung}; it was killed and started again, with no more success") from None


@contextmanager
def cache_actor(run_dir: Path) -> Iterator[RemoteStore]:
    """Runs a `CacheActor` on this node, which has the run folder, for the duration of the block.

    It reserves no CPU, since its clients may hold all. Raises `RaftError` for a damaged cache file.
    """
    who = f"{_NAME} on {here()}"
    actor: Any = ray.remote(CacheActor).options(max_restarts=-1, max_task_retries=-1, **no_cpu_options(), **on_node())
    handle = actor.remote(str(run_dir))
    try:
        get(handle.counts.remote(), _TIMEOUT, who)
        yield RemoteStore(handle, who)
        get(handle.close.remote(), _TIMEOUT, who)
    finally:
        ray.kill(handle)


def keep_beating(actor: Any, name: str) -> None:
    """Starts a thread that sends this worker's heartbeats to the `CacheActor` until the process ends."""
    handle = [ray.get_runtime_context().current_actor]

    def beat() -> None:
        while True:
            # Ray tells the user of each retry, also of those after an interrupt has ended the actor.
            actor.beat.options(max_task_retries=0).remote(name, handle)
            time.sleep(BEAT)

    threading.Thread(target=beat, daemon=True).start()


@contextmanager
def hung_workers_killed(cache: Any) -> Iterator[None]:
    """Kills, with a warning, any worker that sends no heartbeat for `SILENCE` seconds during the block.

    Args:
        cache: the handle of the `CacheActor` that receives the heartbeats.
    """
    # Name, and seconds of silence while the actor listened. Kept here: the actor forgets when it is started again.
    # By handle, since a worker that starts again on another host has another name.
    known: dict[Any, tuple[str, float]] = {}

    def look() -> None:
        try:
            heard = ray.get(cache.heard.remote(), timeout=SILENCE)
        except ray.exceptions.RayError:
            return  # those who need the cache meet the same error
        known.update({worker: (name, seconds + SILENCE / 4) for worker, (name, seconds) in known.items()})
        known.update({worker: (name, 0.0) for name, (worker,) in heard.items()})
        for worker in [worker for worker, (_, seconds) in known.items() if seconds >= SILENCE]:
            name, seconds = known.pop(worker)
            # One that has ended answers a call with an error, at once.
            if not ray.wait([worker.__ray_ready__.remote()], timeout=5)[0]:
                _log.warning("%s has been silent for %.0f s: killed, Ray Data starts it again", name, seconds)
                ray.kill(worker, no_restart=False)

    with repeated(look, SILENCE / 4, "refine-pulse"):
        yield


def texts_counted(cache: Any, say: Callable[[str], None]) -> AbstractContextManager[None]:
    """Reports the number of generated texts periodically during the block, since a batch of rows takes minutes.

    Args:
        cache: the handle of the `CacheActor`.
        say: called with a text such as `120 texts`.
    """

    def look() -> None:
        with suppress(ray.exceptions.RayError):  # Those who need the cache meet the same error.
            counts = ray.get(cache.counts.options(max_task_retries=0).remote(), timeout=BEAT)
            texts = sum(amount * {"misses": 1, "failed": -1}.get(what, 0) for (_, what), amount in counts.items())
            say(f"{texts:,.0f} texts")

    return repeated(look, BEAT, "refine-texts")
