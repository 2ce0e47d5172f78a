"""Adds rollout actors as cluster resources allow, leaving enough for other roles and runs.

An actor that Ray cannot place waits in Ray's queue, and takes the CPU that a dying teacher or learner sets free before
its successor asks for it. So only actors that fit are started; what is missing is said to the autoscaler, if there is
one.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable

import ray
from ray.util.placement_group import placement_group, remove_placement_group

from actors.distill.actor_group import ActorGroup, ActorState
from actors.runtime.loops import Loops
from actors.runtime.ray_internals import available_resources_per_node
from actors.runtime.room import claimed, slots
from raft_ray.config import TrainingPlan
from raft_ray.planning.resources import required_resources, stage2

RETRY = 2
"""Seconds between two looks for free slots."""


def free_slots(plan: TrainingPlan, have: int) -> tuple[int, int]:
    """Counts the rollout actors that fit in the cluster beside the `have` existing ones. Blocks briefly.

    Returns:
        The number that can be added, and the number that would also fit now but into resources that other roles or runs
        will need. Both are 0 if Ray does not answer.
    """
    needs = plan.rollout.num_cpus, plan.rollout.num_gpus
    try:
        fit, total = slots(available_resources_per_node().values(), *needs), ray.cluster_resources()
        claims = claimed(by_others=True)
    except ray.exceptions.RayError:
        return 0, 0
    free, roles = fit, required_resources([stage2(plan)])
    for unit, need, whole, claim in zip(("CPU", "GPU"), needs, roles, claims, strict=True):
        if need > 0:
            others = whole - plan.rollout.actors * need + claim
            free = min(free, math.floor((total.get(unit, 0.0) - others) / need + 1e-9) - have)
    return max(0, free), fit - max(0, free)


class Growth:
    """Starts additional rollout actors as cluster resources become free.

    Args:
        loops: runs the background wait for resources.
        begin: starts a new actor's work loop.
    """

    def __init__(
        self, plan: TrainingPlan, loops: Loops, rollouts: ActorGroup, begin: Callable[[ActorState], None]
    ) -> None:
        self._plan, self._loops, self._rollouts, self._begin = plan, loops, rollouts, begin
        needs = {"CPU": plan.rollout.num_cpus, "GPU": plan.rollout.num_gpus}
        self._each = {unit: need for unit, need in needs.items() if need > 0}
        self._waiting = False

    @property
    def missing(self) -> int:
        """The number of requested rollout actors that have not been started."""
        return max(0, self._rollouts.wanted - len(self._rollouts))

    @property
    def waits(self) -> str | None:
        """A message on the resources that missing actors wait for, or None if none is missing."""
        each = " and ".join(f"{need:g} {unit}s" for unit, need in self._each.items())
        return f"{self.missing} of {self._rollouts.wanted} wait for room, each takes {each}" if self.missing else None

    async def to(self, wanted: int) -> None:
        """Sets the target number of rollout actors, and starts those that fit now."""
        self._rollouts.wanted = wanted
        await self._start_what_fits()
        self.go_on()

    def go_on(self) -> None:
        """Starts a background task that adds the requested rollout actors as CPUs and GPUs become free.

        Does nothing if all have been started, or if the task is running already.
        """
        if self.missing and not self._waiting:
            self._waiting = True
            self._loops.spawn(self._wait())

    async def _wait(self) -> None:
        """Starts each missing actor as soon as it fits.

        A pending placement group shows the demand to an autoscaler. Once placed it is removed, since it occupies the
        resources that the actors need.
        """
        while True:
            await asyncio.sleep(RETRY)  # Ray counts late what has been taken or given back.
            if not (lacking := await self._start_what_fits()):
                break
            # A cluster that cannot be asked is one that does not grow; the run goes on without.
            with contextlib.suppress(Exception):
                asked = placement_group([self._each] * lacking)
                try:
                    while not await asyncio.to_thread(asked.wait, RETRY):
                        if await self._start_what_fits() != lacking:
                            break
                finally:  # Also when the loops end: Ray would keep it as long as the driver lives.
                    remove_placement_group(asked)
        self._waiting = False

    async def _start_what_fits(self) -> int:
        """Starts as many of the requested rollout actors as the cluster has resources for.

        Returns for how many actors to ask an autoscaler: those still missing, plus those that would fit into free
        resources reserved for other roles or runs. Returns 0 if no actor is missing.
        """
        if not self.missing:
            return 0
        have = len(self._rollouts)
        free, reserved = await asyncio.to_thread(free_slots, self._plan, have)
        # During the await, the count or the target may have changed. If the learners have restarted, the new `Growth`
        # starts the actors.
        for _ in range(0 if self._loops.ended else min(have + free, self._rollouts.wanted) - len(self._rollouts)):
            self._begin(self._rollouts.add())
        return self.missing + reserved if self.missing else 0
