"""Which role the others wait for, and so when to add a rollout actor and when to take one away. No Ray.

`bottleneck` gives the advice of `raft-ray status` and the report, and `ElasticPolicy` follows it: one more where
rollouts are the bottleneck, one less where learners are and fewer rollout actors would do. After a change the policy
watches `patience` steps before the next, since a new engine takes a while to show.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass

SCARCE = 0.1
"""The learners lack data if they wait for more than this share of their time."""
FULL = 0.8
"""A role that works for this share of its time or more has no room for more."""


@dataclass(frozen=True)
class Load:
    """How much a role worked, as the mean over its actors, of the time that each was there."""

    actors: int
    """Those that have not left."""
    busy: float
    waiting: float
    """The share that was recorded as `wait`; only learners record it."""
    scoring: float = 0.0
    """The share that was recorded as `score`: of learners, what they are busy with as their own teacher."""

    @property
    def enough(self) -> int:
        """Actors that would do the same work without being full."""
        return max(1, math.ceil(self.actors * self.busy / FULL))


@dataclass(frozen=True)
class Bottleneck:
    """`role` is the one that limits the run, None if none does alone. `advice` is a sentence for the user."""

    role: str | None
    advice: str


def bottleneck(loads: Mapping[str, Load], *, overlap: bool = True, sleep_mode: bool = False) -> Bottleneck | None:
    """Which role the others wait for, from `loads`; None as long as no learner is among them. Learners that do not wait
    limit the run, unless the rollouts or teachers are full too (balanced). For learners that wait, it is the busier of
    the other two roles, unless that one has room as well: then they wait in turns.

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
    # So many would feed learners that never wait, but more than twice as many is too far to guess.
    wanted = max(load.actors + 1, math.ceil(load.actors * load.busy / max(0.5, 1 - learner.waiting)))
    if busiest == "rollout":
        return Bottleneck(busiest, f"{start}: `raft-ray scale RUN --rollouts {wanted}` or raise rollout.actors.")
    return Bottleneck(busiest, f"{start}: raise teacher.actors to {wanted}.")


@dataclass
class ElasticPolicy:
    """Keeps the number of rollout actors between two bounds. `least`, `most`: actors. Equal bounds never change
    anything. `patience`: steps between two changes."""

    least: int
    most: int
    patience: int = 3
    _watched: int = 0

    @property
    def fixed(self) -> bool:
        """Whether there is nothing to decide."""
        return self.least == self.most

    def target(self, actors: int, loads: Mapping[str, Load], *, overlap: bool = True) -> int:
        """Actors wanted after a step; at most one more or less than `actors`, and within the bounds at once. `loads`:
        of the roles, since the last change. `overlap`: as for `bottleneck`."""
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
