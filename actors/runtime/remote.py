"""Calls to actors within a time limit, and what their failures mean for the caller.

Errors of `within`, whose caller can start another actor:

| error | meaning | what helps |
|---|---|---|
| `ActorLost` | the actor died, hung or its engine failed | a new actor, the same work |
| `StartFailed` | its start raised an exception of its own | a new actor, unless that fails to start too |
| `DataLost` | an object that it needed is gone with its node or its owner | make the object again |
| `RaftError` | it refused, with a message for the user | nothing: the run stops |

Errors of `get`, whose caller cannot: a `RaftError`, or a defect as the actor raised it.

`as_raft_error` summarises an uncaught Ray error in one line.
"""

import asyncio
import re
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import ray

from raft_ray import errors
from raft_ray.config import Sections
from raft_ray.errors import RaftError

FETCH = 600.0
"""Seconds to fetch an object of bounded size, such as a part of the weights, from the store."""
BYTES_PER_LIMIT = 8 * 2**30
"""A time limit for moving weights or checkpoints holds for this many bytes, and grows in proportion above them."""
MAX_FAILED_STARTS = 2
"""An actor is given up after this many consecutive deaths before it is ready."""
FACTOR = 10.0
FLOOR = 60.0
"""The minimum adaptive timeout in seconds, allowing for a busy machine, page faults and garbage collection."""

_FIELD = re.compile(r"^\t(class_name|actor_id|pid|name|namespace|ip): (.*)$", re.MULTILINE)
"""Matches the fields that Ray lists about a dead actor before the cause of death."""
_SUDDEN = re.compile(r"\.? (?:Owner Id|Worker exit type): .*(?:exits with a connection error|has crashed).*")
"""Matches Ray's five sentences of guesses about a process that died without an error message."""
_GUESS = " (killed or crashed; dmesg on its node shows a kill for memory)"
_ID = re.compile(r"(?: \w+ Id:)? [0-9a-f]{32,}\b")


class ActorLost(RaftError):
    """Raised when a Ray actor has died, hung or failed. Its work can be retried on a new actor."""


class Died(ActorLost):
    """Raised when the process of a Ray actor or task dies while the caller waits for its result."""


class Hung(ActorLost):
    """The actor did not answer in time; its process may still be there."""


class StartFailed(ActorLost):
    """The actor's constructor raised an unexpected error, such as a failed import or lack of memory."""


class DataLost(RaftError):
    """An object was lost from Ray's object store, and can be produced again."""


class Timeout(float):
    """A timeout in seconds that remembers its config key for error messages, also after multiplication."""

    key: str

    def __new__(cls, seconds: float, key: str = "") -> Timeout:
        timeout = super().__new__(cls, seconds)
        timeout.key = key
        return timeout

    def __mul__(self, factor: float) -> Timeout:
        return Timeout(float(self) * factor, self.key)


def timeout_of(config: Sections, section: str) -> Timeout:
    """Returns the timeout configured in a section, such as `rollout.timeout` for `rollout`."""
    return Timeout(getattr(config, section).timeout, f"{section}.timeout")


def for_bytes(seconds: float, nbytes: int) -> float:
    """Returns the time limit for moving `nbytes`, where `seconds` is the limit for up to `BYTES_PER_LIMIT`."""
    return seconds * max(1.0, nbytes / BYTES_PER_LIMIT)


def waited(timeout: float) -> str:
    """Formats a timeout for an error message, naming the config key that raises it, if any."""
    return f"{timeout:g} s" + (f"; if it is slow, raise {timeout.key}" if isinstance(timeout, Timeout) else "")


class Limits:
    """Adaptive timeouts: a call counts as hung after ten times the longest completed call of its kind.

    A hang in the middle of a run thus costs minutes. The first call gets the configured limit, which may be hours for a
    large model.
    """

    def __init__(self) -> None:
        self._longest: dict[str, tuple[float, int]] = defaultdict(lambda: (0.0, 1))

    def took(self, kind: str, seconds: float, size: int = 1) -> None:
        """Records the duration of a completed call.

        Args:
            size: its number of rows or tokens, whichever the duration grows with.
        """
        if seconds > self._longest[kind][0]:
            self._longest[kind] = (seconds, size)

    def of(self, kind: str, most: float, size: int = 1) -> float:
        """Returns the timeout in seconds for a call of this kind and size, capped at the configured limit `most`."""
        if kind not in self._longest:
            return most
        seconds, known = self._longest[kind]
        # Never less for fewer rows: one long answer takes as long as a batch with one.
        return min(most, max(FLOOR, FACTOR * seconds * max(1.0, size / known)))


async def within(ref: Any, timeout: float, who: str, doing: str) -> Any:
    """Awaits an actor call for at most `timeout` seconds, and returns its value.

    Args:
        who: the actor and its node, for error messages.
        doing: the actor's activity, for error messages.

    Raises:
        ActorLost: if the actor dies, hangs or fails.
        DataLost: if an object that it needs is lost.
        RaftError: if the actor raises a user-facing error.
    """
    # The call goes on when this wait is cancelled; nobody asks for its value then.
    call = asyncio.ensure_future(ref)
    call.add_done_callback(lambda done: done.cancelled() or done.exception())
    finished, _ = await asyncio.wait((call,), timeout=timeout)
    if not finished:
        raise Hung(f"{who}: still {doing} after {waited(timeout)}")
    try:
        return call.result()
    except ray.exceptions.RayError as error:
        raise failure(error, who, doing) from error


def get(ref: Any, timeout: float, who: str) -> Any:
    """Blocks on an actor call for at most `timeout` seconds, and returns its value.

    It is for callers with no other actor to turn to. Unlike `within`, it re-raises any exception of the actor with its
    traceback, instead of treating a bug as a death.

    Args:
        who: the actor and its node, for error messages.

    Raises:
        Died: if the actor's process dies.
        Hung: if the call times out.
    """
    try:
        return ray.get(ref, timeout=timeout)
    except ray.exceptions.GetTimeoutError as error:
        raise Hung(f"{who}: no answer within {waited(timeout)}") from error
    except ray.exceptions.RayTaskError as error:
        raise root_cause(error) from error
    except ray.exceptions.RayError as error:
        raise Died(f"{who}: the process died ({gist(error)})") from error


def get_task(ref: Any, timeout: float, who: str) -> Any:
    """Waits up to `timeout` seconds for a Ray task, and returns its value. `who` names it in errors.

    Raises `Died` if its process dies. On a timeout it cancels the task, to free its resources and files, and raises
    `Hung`.
    """
    try:
        return get(ref, timeout, who)
    except Hung:
        ray.cancel(ref, force=True)
        raise


def run_task(
    work: Callable[[], Any],
    options: dict[str, Any],
    timeout: float,
    who: str,
    retries: int = 3,
    own_process: bool = False,
) -> Any:
    """Runs `work` as a Ray task with `options` and returns its value, retrying if its process dies.

    Ray's `max_retries` does not count out-of-memory kills, so it would retry an oversized task until the timeout.
    Errors are as for `get_task`.

    Args:
        own_process: end the worker process after the task, which frees its memory.
    """
    remote: Any = ray.remote(max_calls=1) if own_process else ray.remote
    try:
        return get_task(remote(lambda: work()).options(**options, max_retries=0).remote(), timeout, who)
    except Died as error:
        if not retries:  # Not `Died`, so that callers do not retry again.
            raise ActorLost(str(error)) from error
    return run_task(work, options, timeout, who, retries - 1, own_process)


def paced(limits: Limits, kind: str, ref: Any, most: float, who: str) -> Any:
    """Waits for the Ray call `ref` and returns its value, with a timeout learned from earlier calls of its `kind`.

    The timeout is at most `most` seconds. The duration is recorded in `limits`, and `who` names the actor in errors.
    """
    begun = time.monotonic()
    value = get(ref, limits.of(kind, most), who)
    limits.took(kind, time.monotonic() - begun)
    return value


def patiently(ref: Any, ping: Callable[[], Any], limit: float, who: str) -> Any:
    """Waits for the Ray actor call `ref` as long as the actor stays responsive, and returns its value.

    Calls `ping` every `limit` seconds, and raises `Hung` if that is not answered within another `limit` seconds.
    """
    while True:
        ready, _ = ray.wait([ref], timeout=limit)
        if ready:
            return get(ready[0], limit, who)
        get(ping(), limit, who)


def across_restarts(call: Callable[[], Any], timeout: float) -> Any:
    """Makes a repeatable actor call and returns its value, retrying while Ray restarts the actor.

    Ray's `max_task_retries` would print a line per attempt. Raises Ray's error after `timeout` seconds, or if the actor
    is permanently dead.
    """
    deadline, died = time.monotonic() + timeout, False
    while True:
        try:
            return ray.get(call(), timeout=max(deadline - time.monotonic(), 0))
        except (ray.exceptions.RayActorError, ray.exceptions.OutOfMemoryError) as error:
            # The call that an actor dies in does not tell whether it comes back; the next one does.
            before, died = died, isinstance(error, ray.exceptions.ActorDiedError | ray.exceptions.OutOfMemoryError)
            if (before and died) or time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def is_restarted() -> bool:
    """Whether this process is an actor that Ray has started again."""
    context = ray.get_runtime_context() if ray.is_initialized() else None
    return bool(context and context.get_actor_id() and context.was_current_actor_reconstructed)


def failure(error: ray.exceptions.RayError, who: str, doing: str) -> RaftError:
    """Converts a call's Ray error into `ActorLost`, `DataLost`, or the `RaftError` that the actor raised."""
    cause = root_cause(error)
    if isinstance(cause, RaftError):
        return cause
    if isinstance(cause, ray.exceptions.ObjectLostError):
        return DataLost(f"{who}: an object was lost while {doing}: {gist(cause)}")
    if isinstance(error, ray.exceptions.RayTaskError):
        return ActorLost(f"{who} failed while {doing}: {cause!r}")
    if isinstance(error, ray.exceptions.RayActorError) and error.actor_init_failed:
        return written(str(error)) or StartFailed(f"{who} failed while {doing}: {last_line(error)}")
    return ActorLost(f"{who} died while {doing}: {gist(error)}")


def failed_twice(first: object) -> RaftError:
    """Returns the error for an actor that is given up before it was ready. The `first` failure names the cause."""
    return RaftError(f"{first} (its start failed twice in a row, so it is not started again)")


def root_cause(error: BaseException) -> BaseException:
    """Returns the original exception inside the wrappers of Ray and Ray Train.

    Errors from Ray Data and from actor constructors survive only as text: see `written`.
    """
    if isinstance(error, ray.exceptions.RayTaskError):
        return root_cause(error.cause)
    if failures := getattr(error, "worker_failures", None):
        return root_cause(next(iter(failures.values())))
    controller: BaseException | None = getattr(error, "controller_failure", None)
    return error if controller is None else root_cause(controller)


def written(text: str) -> RaftError | None:
    """Rebuilds the `RaftError` named in a traceback's text, or returns None if there is none."""
    found = re.search(r"^.*\b(?:raft_ray\.errors|actors\.runtime\.remote)\.(\w+): (.*)$", text, re.MULTILINE)
    return getattr(errors, found.group(1), RaftError)(found.group(2)) if found else None


def as_raft_error(error: BaseException) -> RaftError | None:
    """Converts an error of Ray or Ray Train into a one-line `RaftError`. Returns None for a bug in an actor's code."""
    cause = root_cause(error)
    if isinstance(cause, RaftError):
        return cause
    rank = next(iter(getattr(error, "worker_failures", None) or ()), None)
    who = "" if rank is None else f"learner-{rank}: "
    dead = dict(_FIELD.findall(str(cause)))
    if "class_name" in dead and not killed_for_memory(str(cause)):
        where = f" on {dead['ip']} (pid {dead['pid']})" if {"ip", "pid"} <= dead.keys() else ""
        who += f"{dead['class_name']}{where} died: "
    if isinstance(cause, ray.exceptions.GetTimeoutError):
        return RaftError(f"{who}a call was not answered in time: {gist(cause)}")
    if type(cause).__module__.partition(".")[0] == "ray":
        return RaftError(f"{who}{gist(cause)}")
    return None


def first_failure(failures: dict[int, Exception]) -> str | None:
    """Summarises the learners' errors, given by rank, in one line. Returns None if they only report a lost actor.

    A dead rank takes precedence, since the other ranks' errors mostly follow from it.
    """
    dead = {rank: error for rank, error in failures.items() if type(error).__name__.startswith("WorkerHealthCheck")}
    rank, error = next(iter((dead or failures).items()))
    if killed := killed_for_memory(str(error)):
        return killed
    if dead:
        return f"learner-{rank} {'died' if hasattr(error, 'health_check_failure') else 'did not answer'}"
    if isinstance(cause := root_cause(error), ray.exceptions.RayActorError):
        return None
    return f"learner-{rank} failed ({errors.first_line(cause)})"


def last_line(error: BaseException) -> str:
    """The last line of a message that may be a traceback, which ends with what went wrong."""
    lines = str(error).strip().splitlines()
    return lines[-1].strip() if lines else type(error).__name__


def gist(error: BaseException) -> str:
    """Shortens Ray's multi-line message about a dead process or lost object to one line."""
    text = str(error)
    if killed := killed_for_memory(text):
        return killed
    if isinstance(error, ray.exceptions.ActorUnavailableError):  # Ray names only the connection that has closed.
        return f"its process is gone{_GUESS}"
    if isinstance(error, ray.exceptions.ObjectLostError):  # The reason, between a hint for Ray's users and ids.
        text = text.partition("\n\n")[2].partition(". ")[0].replace(error.object_ref_hex, "it")
    text = _SUDDEN.sub(_GUESS, _FIELD.split(text)[-1])
    lines = [line.strip() for line in _ID.sub("", text).splitlines() if line.strip()]
    return " ".join(lines[-3:]).replace("The actor is dead because ", "").rstrip(".") or type(error).__name__


def killed_for_memory(text: str) -> str | None:
    """Summarises Ray's out-of-memory report: the killed workers, the node's memory, and the keys to lower.

    Returns None if `text` is not such a report.
    """
    if "running low on memory" not in text:
        return None
    selected = r"Selected to kill: (?:.*name=(?:\S*:)?([\w.]+))?.*pid=(\d+), actual memory used=([\d.]+)"
    killed = re.findall(selected, text)
    # Name only the two largest, since Ray also kills small actors of its own.
    workers = [
        f"{name.removesuffix('.__init__') or 'a worker'} (pid {pid}, {used} GB)"
        for name, pid, used in sorted(killed, key=lambda each: -float(each[2]))[:2]
    ]
    workers += [f"{len(killed) - 2} more"] * (len(killed) > 2)
    node = re.search(r"Memory on the node \(IP: ([^,]+),.*?was ([\d.]+) ?GB(?: used)? / ([\d.]+) ?GB", text, re.DOTALL)
    where = f" on {node[1]}, whose memory was full ({node[2]} of {node[3]} GB)" if node else ""
    return (
        f"Ray killed {', '.join(workers) or 'a worker'} for memory{where}; lower rollout.actors, "
        "learner.max_tokens_per_microbatch or rollout.kv_cache_gib, or end what else runs there"
    )
