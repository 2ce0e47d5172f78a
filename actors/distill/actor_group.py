"""The actors of one role, rollouts or teachers, and the state of each.

```
 STARTING ──> WAITING ──> LOADING ──> GENERATING ──> WAITING            a teacher: STARTING ──> IDLE <──> SCORING
                               └────> EVALUATING ──> WAITING
    ▲
    └── LOST <── from any state: it died, hung or failed
```

A lost actor is killed and another takes its name. Ray's own `max_restarts` would not do: it sees no hung process, and
while it restarts one, a failed call does not tell whether the old process, with its weights, or the new one is next.

Knows nothing about what they work on; `actors.distill.flow` drives each actor in a loop of its own.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

import ray

from actors.distill.evaluations import ValidationBatch
from actors.runtime.remote import MAX_FAILED_STARTS, ActorLost, Hung, failed_twice, timeout_of, within
from actors.runtime.room import lacks_nodes
from raft_ray.config import TrainingPlan
from raft_ray.distill.trajectory import RolloutBatch
from raft_ray.errors import RaftError

PING = 10.0
"""Seconds between health checks of an idle actor, so that a dead one is replaced before work arrives."""


class Activity(StrEnum):
    """An actor's current activity, as named in `raft-ray status` and, for work, in `spans.jsonl`."""

    STARTING = "start"
    WAITING = "waits for slots"
    LOADING = "load"
    GENERATING = "generate"
    EVALUATING = "evaluate"
    IDLE = "idle"
    SCORING = "score"
    AWAITING_SERVER = "waits for its server"
    LOST = "lost"


@dataclass
class ActorState:
    """What the pipeline knows of one rollout or teacher actor."""

    name: str
    handle: Any
    node: str = "?"
    """Its host, once it is ready."""
    state: Activity = Activity.STARTING
    since: float = field(default_factory=time.monotonic)
    ready: bool = False
    version: int | None = None
    """The weight version that a rollout actor holds."""
    batch: RolloutBatch | ValidationBatch | None = None
    """The batch assigned to the actor, if any."""
    called: asyncio.Event = field(default_factory=asyncio.Event)
    """Wakes an idle actor when it is assigned a batch or told to leave."""
    restarts: int = 0
    failed_starts: list[str] = field(default_factory=list)
    """The error messages of its consecutive failed starts."""
    leaving: bool = False
    """Whether the actor shuts down after its current rollout batch."""
    rows: int = 0
    loading: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while it takes up weights, so that no older version comes after a newer one."""

    def now(self, state: Activity) -> None:
        self.state, self.since = state, time.monotonic()

    def has(self, version: int, handle: Any) -> None:
        """Records that the process `handle` holds weight `version`, unless that process has since been replaced."""
        if handle is self.handle:
            self.version = version

    @property
    def who(self) -> str:
        """The actor's name and host for error messages, such as `rollout-0 on node1`."""
        return f"{self.name} on {self.node}"

    def status(self) -> dict[str, Any]:
        """Returns the actor's name, host, activity, weight version and counters, for `raft-ray status`."""
        return {
            "name": self.name,
            "node": self.node,
            "state": self.state + (", leaving" if self.leaving else ""),
            "seconds": round(time.monotonic() - self.since, 1),
            "version": self.version,
            "rows": self.rows,
            "restarts": self.restarts,
        }


class ActorGroup:
    """Starts, replaces and removes the actors of one role.

    Args:
        role: `rollout` or `teacher`: the prefix of the actors' names, and their config section.
        make: creates the actor with a given name and returns its handle without waiting.
    """

    def __init__(self, role: str, plan: TrainingPlan, make: Callable[[str], Any]) -> None:
        self.role, self._make, self._max_restarts = role, make, getattr(plan, role).max_restarts
        self._plan = plan
        self.timeout = timeout_of(plan, role)
        """Seconds within which a starting or idle actor must respond."""
        self.wanted = 0
        """The target number of actors, including those that still wait for cluster resources."""
        self.error: RaftError | None = None
        """Why its last actor was given up."""
        self._actors: dict[str, ActorState] = {}
        self._placed: set[str] = set()

    def __iter__(self) -> Iterator[ActorState]:
        return iter(list(self._actors.values()))

    def __len__(self) -> int:
        """Returns the number of actors that have not been told to leave."""
        return sum(not actor.leaving for actor in self._actors.values())

    @property
    def placed(self) -> int:
        """The number of actors that share the work: those that have or had cluster resources and are not leaving."""
        return len(self._placed)

    def fill(self, count: int) -> None:
        """Starts the group's first `count` Ray actors.

        The caller has checked that the cluster has resources for them.
        """
        self.wanted = count
        self._placed = {self.add().name for _ in range(count)}

    def add(self) -> ActorState:
        """Starts one more Ray actor under the lowest free name, such as `rollout-2`, and returns its state.

        Work is divided among the actors without it until it is ready.
        """
        number = next(n for n in range(len(self._actors) + 1) if f"{self.role}-{n}" not in self._actors)
        name = f"{self.role}-{number}"
        self._actors[name] = ActorState(name, self._make(name))
        return self._actors[name]

    async def comes_up(self, actor: ActorState) -> None:
        """Waits until an actor is ready.

        Raises:
            ActorLost: if it dies or times out. There is no timeout while an autoscaler has yet to replace a node.
        """
        ready, node = actor.handle.ready.remote(), None
        while node is None:
            try:
                node = await within(ready, self.timeout, actor.name, "starting")
            except Hung:
                if not (self._plan.waits_for_nodes and await asyncio.to_thread(lacks_nodes, self._plan)):
                    raise
                logging.warning("%s waits for a node (run.wait_for_nodes)", actor.name)
        actor.node, actor.ready, actor.failed_starts = node, True, []
        if not actor.leaving:
            self._placed.add(actor.name)

    def replace(self, actor: ActorState, error: ActorLost) -> RaftError | None:
        """Replaces a lost actor with a new process.

        Returns:
            None, or the reason why the actor is given up instead.

        Raises:
            RaftError: if the group's last actor is given up.
        """
        kill(actor)
        if (final := self._reason_to_give_up(actor, error)) is None:
            actor.handle, actor.version, actor.ready = self._make(actor.name), None, False
            actor.restarts += 1
            return None
        self.remove(actor)
        if not len(self):
            self.error = final
            raise final
        self.wanted -= 1
        return final

    def _reason_to_give_up(self, actor: ActorState, error: ActorLost) -> RaftError | None:
        """Returns the reason to give up on a lost actor, or None if it should be restarted."""
        if not actor.ready:
            actor.failed_starts.append(str(error))
        if len(actor.failed_starts) >= MAX_FAILED_STARTS:
            return failed_twice(actor.failed_starts[0])
        if actor.restarts >= self._max_restarts:
            key = f"{self.role}.max_restarts={self._max_restarts}"
            return RaftError(f"{error} (restarted {actor.restarts} times, {key})")
        return None

    async def started(self) -> None:
        """Waits until every actor has started or failed. Each actor's own loop handles its failure."""
        await asyncio.gather(*(self.answers(actor, "starting") for actor in self), return_exceptions=True)

    async def while_alive(self, actor: ActorState, work: Callable[[], Awaitable[Any]]) -> Any:
        """Awaits `work` and returns its result, pinging the idle actor meanwhile. Raises `ActorLost` if it dies."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PING):
                    return await work()
            await self.answers(actor)

    async def answers(self, actor: ActorState, doing: str = "waiting for work") -> None:
        """Pings an actor, and raises `ActorLost` if it is dead or does not reply in time.

        Unlike a death during work, this is not blamed on the training examples that the actor was assigned.
        """
        await within(actor.handle.ready.remote(), self.timeout, actor.who, doing)

    async def sleep(self) -> None:
        """Puts all vLLM engines to sleep to free their GPUs, each after its current call or start-up.

        An actor that dies meanwhile is replaced by its own loop, as usual.
        """

        async def sleeps(actor: ActorState) -> None:
            actor.version = None
            try:
                await within(actor.handle.sleep.remote(), self.timeout, actor.who, "going to sleep")
            except ActorLost as error:
                logging.warning("%s", error)
                kill(actor)

        await asyncio.gather(*map(sleeps, self))

    def remove(self, actor: ActorState) -> None:
        kill(actor)
        self._actors.pop(actor.name, None)
        self._placed.discard(actor.name)

    def dismiss(self, count: int) -> None:
        """Ask `count` actors to leave after their rollout batch, the youngest first."""
        staying = [actor for actor in reversed(self._actors.values()) if not actor.leaving]
        for actor in staying[: max(0, count)]:
            actor.leaving = True
            self._placed.discard(actor.name)


def kill(actor: ActorState) -> None:
    """Kills a Ray actor's process, even if it hangs, and keeps Ray from restarting it."""
    ray.kill(actor.handle, no_restart=True)
