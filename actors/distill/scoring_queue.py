"""The queue of sampled rollout batches that wait for a teacher. Small ones share a call when teachers fall behind."""

import asyncio
from collections import deque
from typing import NamedTuple

import ray

from raft_ray.distill.trajectory import RolloutBatch


class Unscored(NamedTuple):
    """A rollout batch, the reference to its trajectories, and the number of tokens that the teacher will read."""

    batch: RolloutBatch
    trajectories: ray.ObjectRef
    tokens: int


class ScoringQueue(asyncio.Queue[Unscored]):
    """A first-in, first-out queue of rollout batches."""

    _queue: deque[Unscored]

    def companions(self, first: Unscored, tokens: int, teachers: int) -> list[Unscored]:
        """Removes and returns the next batches that a teacher can score in one call with `first`.

        They are of the same step, and have at most `tokens` tokens together with it. The other `teachers` keep their
        share of the queue. A batch on which an actor has died is scored alone.
        """
        taken: list[Unscored] = []
        most, room = self.qsize() // max(1, teachers), tokens - first.tokens
        while len(taken) < most and not first.batch.failures:
            batch, _, size = self._queue[0]
            if batch.step != first.batch.step or batch.failures or size > room:
                break
            taken.append(self.get_nowait())
            room -= size
        return taken
