"""Calls to actors within a time limit, and what their failures mean for the caller.

Of `within`, whose caller can start another actor:

| error | meaning | what helps |
|---|---|---|
| `ActorLost` | the actor died, hung or its engine failed | a new actor, the same work |
| `StartFailed` | its start raised an exception of its own | a new actor, unless that fails the same way |
| `DataLost` | an object that it needed is gone with its node or its owner | make the object again |
| `RaftError` | it refused, with a message for the user | nothing: the run stops |

Of `get`, whose caller cannot: a `RaftError`, or a defect as the actor raised it.

`understood` says in one line what is left of an error of Ray's own that nobody has caught.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import ray

from raft_ray import errors
from raft_ray.config import Config
from raft_ray.errors import RaftError

FETCH = 600.0
"""Seconds to fetch an object of bounded size, such as a part of the weights, from the store."""
BYTES_PER_LIMIT = 8 * 2**30
"""A time limit for moving weights or checkpoints holds for this many bytes, and grows in proportion above them."""
FACTOR = 10.0
FLOOR = 60.0
"""Seconds that every call may take: a busy machine, a page fault, a pause of the garbage collector."""

_FIELD = re.compile(r"^\t(class_name|actor_id|pid|name|namespace|ip): (.*)$", re.MULTILINE)
"""What Ray lists of a dead actor before it says why it died."""
_SUDDEN = re.compile(r"\.? (?:Owner Id|Worker exit type): .*(?:exits with a connection error|has crashed).*")
"""Ray's five sentences of guesses about a process that ended without a word."""
_ID = re.compile(r"(?: \w+ Id:)? [0-9a-f]{32,}\b")


class ActorLost(RaftError):
    """The actor cannot go on; another may do its work."""


class Died(ActorLost):
    """The process of an actor or task ended during a call of `get`."""


class Hung(ActorLost):
    """The actor did not answer in time; its process may still be there."""


class StartFailed(ActorLost):
    """The actor's start raised something that was not written for the user: a broken import, no memory left, ..."""


class DataLost(RaftError):
    """An object is gone; whoever makes it may make it again."""


class Timeout(float):
    """Seconds that follow from a key of the config, which the message of a late call names. Multiples keep the key."""

    key: str

    def __new__(cls, seconds: float, key: str = "") -> Timeout:
        timeout = super().__new__(cls, seconds)
        timeout.key = key
        return timeout

    def __mul__(self, factor: float) -> Timeout:
        return Timeout(float(self) * factor, self.key)


def timeout_of(config: Config, section: str) -> Timeout:
    """The key `timeout` of a section, such as `rollout`."""
    return Timeout(getattr(config, section).timeout, f"{section}.timeout")


def for_bytes(seconds: float, nbytes: int) -> float:
    """Returns the time limit for moving `nbytes`, where `seconds` is the limit for up to `BYTES_PER_LIMIT`."""
    return seconds * max(1.0, nbytes / BYTES_PER_LIMIT)


def waited(timeout: float) -> str:
    """A time limit for the message of `Hung`, with the key that raises it, if one does."""
    return f"{timeout:g} s" + (f"; if it is slow, raise {timeout.key}" if isinstance(timeout, Timeout) else "")


class Limits:
    """How long a call may take before it counts as hung: ten times the longest of its kind that has come back, so that
    a process that hangs in the middle of a run costs minutes. The first has the configured limit, hours long where a
    model may be large."""

    def __init__(self) -> None:
        self._longest: dict[str, tuple[float, int]] = defaultdict(lambda: (0.0, 1))

    def took(self, kind: str, seconds: float, size: int = 1) -> None:
        """A call has come back. `size`: its rows or tokens, whichever the time of its kind grows with."""
        if seconds > self._longest[kind][0]:
            self._longest[kind] = (seconds, size)

    def of(self, kind: str, most: float, size: int = 1) -> float:
        """Seconds that a call of this size may take. `most`: the configured limit, which is never exceeded."""
        if kind not in self._longest:
            return most
        seconds, known = self._longest[kind]
        # Never less for fewer rows: one long answer takes as long as a batch with one.
        return min(most, max(FLOOR, FACTOR * seconds * max(1.0, size / known)))


async def within(ref: Any, timeout: float, who: str, doing: str) -> Any:
    """The value of a call to an actor. `timeout`: seconds. `who`, `doing`: name the actor, with its node, and what it
    does, for the message. Raises `ActorLost`, `DataLost` or `RaftError`, see above."""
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
    """The value of a call, for a caller that waits and has no other actor to ask. Unlike `within` it does not count a
    defect as a death: what the actor raised is raised here, with its traceback. `timeout`: seconds. `who`: names the
    actor, with its node, for the message. Raises `RaftError` with which the actor refused, or that names `who` if it
    dies (`Died`) or is late (`Hung`)."""
    try:
        return ray.get(ref, timeout=timeout)
    except ray.exceptions.GetTimeoutError as error:
        raise Hung(f"{who}: no answer within {waited(timeout)}") from error
    except ray.exceptions.RayTaskError as error:
        raise root_cause(error) from error
    except ray.exceptions.RayError as error:
        raise Died(f"{who}: the process died ({gist(error)})") from error


def get_task(ref: Any, timeout: float, who: str) -> Any:
    """As `get`, of a Ray task. One that is late is ended: the caller may go on, and need its place and its files."""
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
    """As `get_task`, of `work` in a new task with Ray's `options`; it is repeated if its process dies. Ray's own
    `max_retries` does not count kills for memory, so that what is too large would be tried until its time is over.
    With `own_process`, the task's process ends with it and gives its memory back."""
    remote: Any = ray.remote(max_calls=1) if own_process else ray.remote
    try:
        return get_task(remote(lambda: work()).options(**options, max_retries=0).remote(), timeout, who)
    except Died as error:
        if not retries:  # Of another class, so that no caller repeats the repetitions.
            raise ActorLost(str(error)) from error
    return run_task(work, options, timeout, who, retries - 1, own_process)


def paced(limits: Limits, kind: str, ref: Any, most: float, who: str) -> Any:
    """As `get`, within the limit of the calls of this kind so far, at most `most` seconds."""
    begun = time.monotonic()
    value = get(ref, limits.of(kind, most), who)
    limits.took(kind, time.monotonic() - begun)
    return value


def patiently(ref: Any, ping: Callable[[], Any], limit: float, who: str) -> Any:
    """As `get`, of a call that may take any time, as long as the actor answers a ping within `limit` seconds."""
    while True:
        ready, _ = ray.wait([ref], timeout=limit)
        if ready:
            return get(ready[0], limit, who)
        get(ping(), limit, who)


def across_restarts(call: Callable[[], Any], timeout: float) -> Any:
    """The value of a call that may be repeated, to an actor that Ray may be starting again. Ray's `max_task_retries`
    would print a line per try. `timeout`: seconds. Raises Ray's error if the actor is late, or dead for good."""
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
    """What an error of a call means: `ActorLost`, `DataLost`, or the `RaftError` with which the actor refused."""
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


def root_cause(error: BaseException) -> BaseException:
    """What was raised first, out of what Ray wraps around it for each call that it passed and Ray Train for its ranks.
    Ray Data keeps its text only, and so does Ray of what an actor's start raised: see `written`."""
    if isinstance(error, ray.exceptions.RayTaskError):
        return root_cause(error.cause)
    if failures := getattr(error, "worker_failures", None):
        return root_cause(next(iter(failures.values())))
    controller: BaseException | None = getattr(error, "controller_failure", None)
    return error if controller is None else root_cause(controller)


def written(text: str) -> RaftError | None:
    """The error for the user that a traceback tells of, if there is one."""
    found = re.search(r"^.*\b(?:raft_ray\.errors|actors\.runtime\.remote)\.(\w+): (.*)$", text, re.MULTILINE)
    return getattr(errors, found.group(1), RaftError)(found.group(2)) if found else None


def understood(error: BaseException) -> RaftError | None:
    """One line about an error of Ray or Ray Train; none for what an actor's own code raised, which is a defect."""
    cause = root_cause(error)
    if isinstance(cause, RaftError):
        return cause
    rank = next(iter(getattr(error, "worker_failures", None) or ()), None)
    who = "" if rank is None else f"learner-{rank}: "
    dead = dict(_FIELD.findall(str(cause)))
    if "class_name" in dead and not _killed_for_memory(str(cause)):
        where = f" on {dead['ip']} (pid {dead['pid']})" if {"ip", "pid"} <= dead.keys() else ""
        who += f"{dead['class_name']}{where} died: "
    if isinstance(cause, ray.exceptions.GetTimeoutError):
        return RaftError(f"{who}a call was not answered in time: {gist(cause)}")
    if type(cause).__module__.partition(".")[0] == "ray":
        return RaftError(f"{who}{gist(cause)}")
    return None


def first_failure(failures: dict[int, Exception]) -> str | None:
    """One line about the errors that Ray Train has of learners, by rank. A death counts before what others raised,
    who mostly miss the dead one. None where they only know that an actor is lost."""
    dead = {rank: error for rank, error in failures.items() if type(error).__name__.startswith("WorkerHealthCheck")}
    rank, error = next(iter((dead or failures).items()))
    if killed := _killed_for_memory(str(error)):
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
    """What is worth reading of a message of Ray's own, which tells of a death in several lines."""
    text = str(error)
    if killed := _killed_for_memory(text):
        return killed
    if isinstance(error, ray.exceptions.ObjectLostError):  # The reason, between a hint for Ray's users and ids.
        text = text.partition("\n\n")[2].partition(". ")[0].replace(error.object_ref_hex, "it")
    text = _SUDDEN.sub(" (killed or crashed; dmesg on its node shows a kill for memory)", _FIELD.split(text)[-1])
    lines = [line.strip() for line in _ID.sub("", text).splitlines() if line.strip()]
    return " ".join(lines[-3:]).replace("The actor is dead because ", "").rstrip(".") or type(error).__name__


def _killed_for_memory(text: str) -> str | None:
    """What Ray's memory monitor says in a page: whom it killed, on how full a node, and what to lower."""
    if "running low on memory" not in text:
        return None
    selected = r"Selected to kill: (?:.*name=(?:\S*:)?([\w.]+))?.*pid=(\d+), actual memory used=([\d.]+)"
    killed = re.findall(selected, text)
    # It takes small actors of Ray's own along.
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
