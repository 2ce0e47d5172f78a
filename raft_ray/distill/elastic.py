"""Finds the role that limits throughput, and decides when to add or remove a rollout actor. Does not use Ray.

`bottleneck` gives the advice of `raft-ray status` and the report, and `ElasticPolicy` follows it: one more where
rollouts are the bottleneck, one less where learners are and fewer rollout actors would do. After a change the policy
watches `patience` steps before the next, since a new engine takes a while to show.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass

SCARCE = 0.1
"""The learners lack data if they wait for more than this share of their time."""
FULL = 0.8
"""A role that works for this share of its time or more has no room for more."""


@dataclass(frozen=True)
class Load:
    """The utilisation of a role, as shares of its actors' lifetime, averaged over the actors."""

    actors: int
    """The number of actors that are still running."""
    busy: float
    waiting: float
    """The share that was recorded as `wait`; only learners record it."""
    scoring: float = 0.0
    """The share of time recorded as `score`. Learners record it when they act as their own teacher."""

    @property
    def enough(self) -> int:
        """The fewest actors that could do the same work at a utilisation of at most `FULL`."""
        return max(1, math.ceil(self.actors * self.busy / FULL))


@dataclass(frozen=True)
class Bottleneck:
    """`role` is the one that limits the run, None if none does alone. `advice` is a sentence for the user."""

    role: str | None
    advice: str


def bottleneck(loads: Mapping[str, Load], *, overlap: bool = True, sleep_mode: bool = False) -> Bottleneck | None:
    """Returns the role that limits throughput, with advice, or None if `loads` has no learner yet.

    Learners that do not wait are the bottleneck, unless rollouts or teachers are saturated too (a balanced run). If
    learners wait, the bottleneck is the busier of the other two roles. If that role is not saturated either, the roles
    are waiting for each other.

    Args:
        overlap: `sync.max_staleness` is above 0. Else learners wait for all that the others do, so that no actor of
            these is spare.
        sleep_mode: `rollout.sleep_mode`, with which neither the staleness nor the number of actors can change.
    """
    learner = loads.get("learner")
    if learner is None:
        return None
    feeding = {role: load for role, load in loads.items() if role != "learner"}
    busiest = max(feeding, key=lambda role: feeding[role].busy, default=None)
    full = busiest is not None and feeding[busiest].busy >= FULL
    waits = f"learners wait {learner.waiting:.0%} of the time"
    listed = ", ".join(f"{role}s busy {load.busy:.0%}" for role, load in loads.items())
    if learner.waiting <= SCARCE:
        if full:
            return Bottleneck(None, f"Balanced: {listed}; {waits}.")
        spare = "".join(
            f"; {role}s wait, {load.enough} of {load.actors} would do"
            for role, load in feeding.items()
            if overlap and load.enough < load.actors
        )
        teach, own = "", ""
        if learner.scoring > SCARCE:
            teach, own = f", {learner.scoring:.0%} as the teacher", " or set teacher.place=own"
        return Bottleneck(
            "learner",
            f"Learners are the bottleneck (busy {learner.busy:.0%}{teach}, they wait {learner.waiting:.0%} of the "
            f"time): add learner.num_workers{own}{spare}.",
        )
    if sleep_mode:
        return Bottleneck(None, f"The roles take turns ({listed}): on GPUs of their own they could overlap.")
    if busiest is None or not full:
        return Bottleneck(
            None, f"The roles wait for each other ({listed}): raise sync.max_staleness so that they overlap."
        )
    load = feeding[busiest]
    start = f"{busiest.capitalize()}s are the bottleneck (busy {load.busy:.0%}, {waits})"
    # Estimate the actors needed for learners never to wait. Do not extrapolate beyond twice as many.
    wanted = max(load.actors + 1, math.ceil(load.actors * load.busy / max(0.5, 1 - learner.waiting)))
    if busiest == "rollout":
        return Bottleneck(busiest, f"{start}: `raft-ray scale RUN --rollouts {wanted}` or raise rollout.actors.")
    return Bottleneck(busiest, f"{start}: raise teacher.actors to {wanted}.")


@dataclass
class ElasticPolicy:
    """Autoscales the number of rollout actors between two bounds.

    Args:
        least: the minimum number of actors.
        most: the maximum number of actors. Equal bounds turn scaling off.
        patience: the number of steps between two changes.
    """

    least: int
    most: int
    patience: int = 3
    _watched: int = 0

    @property
    def fixed(self) -> bool:
        """Whether the bounds are equal, which turns scaling off."""
        return self.least == self.most

    def target(self, actors: int, loads: Mapping[str, Load], *, overlap: bool = True) -> int:
        """Returns the desired number of rollout actors after a step.

        The number changes by at most one, except that a number outside the bounds is clamped at once.

        Args:
            actors: the current number of actors.
            loads: each role's utilisation since the last change.
            overlap: see `bottleneck`.
        """
        wanted = min(max(actors, self.least), self.most)
        self._watched += 1
        found = bottleneck(loads)
        if wanted == actors and self._watched >= self.patience and found is not None:
            if found.role == "rollout":
                wanted = min(actors + 1, self.most)
            elif overlap and found.role == "learner" and "rollout" in loads and loads["rollout"].enough < actors:
                wanted = max(actors - 1, self.least)
        if wanted != actors:
            self._watched = 0
        return wanted
