"""Sends each response to the teacher of its stream and domain, and fits the targets to the student's head.

Two models with the same tokens may pad their heads to different sizes. A padding row stands for no text, so it is left
out of the targets in either direction.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from raft_ray.config import Divergence, TrainingPlan
from raft_ray.config.training_plan import Teacher
from raft_ray.distill.teacher import OWN_TOKEN, TopK
from raft_ray.distill.trajectory import Trajectory
from raft_ray.models.prompts import EncodedRows


class Scorer(NamedTuple):
    """A teacher that is ready to score."""

    score: Callable[[Sequence[Trajectory], int], list[TopK]]
    """Returns the targets of each trajectory, given K or `OWN_TOKEN`."""
    vocabulary: int
    """It can read the token ids below this."""


class TeacherRouter:
    """Scores responses with a training's teachers.

    Args:
        scorers: one for each of `plan.teachers`.
        vocabulary: the number of rows in the student's head.
    """

    def __init__(
        self, plan: TrainingPlan, table: EncodedRows, scorers: Mapping[Teacher, Scorer], vocabulary: int
    ) -> None:
        self.scorers = scorers
        self._plan, self._table, self._vocabulary = plan, table, vocabulary
        self._sampled = {stream.name for stream in plan.streams if stream.divergence is Divergence.sampled}

    def __call__(self, trajectories: Sequence[Trajectory]) -> list[TopK]:
        """Returns the targets of each trajectory, in order."""
        groups: dict[tuple[Teacher, int], list[int]] = defaultdict(list)
        for place, trajectory in enumerate(trajectories):
            row = trajectory.info.sample_id.row
            stream = self._table[row].stream
            top_k = OWN_TOKEN if stream in self._sampled else self._plan.objective.top_k
            groups[self._plan.teacher_of(stream, self._table.domain_of(row)), top_k].append(place)
        found: dict[int, TopK] = {}
        for (teacher, top_k), places in groups.items():
            scored = self._score(self.scorers[teacher], [trajectories[place] for place in places], top_k)
            found |= zip(places, scored, strict=True)
        return [found[place] for place in range(len(trajectories))]

    def _score(self, scorer: Scorer, trajectories: list[Trajectory], top_k: int) -> list[TopK]:
        unreadable = [each.token_ids >= scorer.vocabulary for each in trajectories]
        readable = [
            replace(each, token_ids=np.where(mask_L, 0, each.token_ids))
            for each, mask_L in zip(trajectories, unreadable, strict=True)
        ]
        fitted = []
        for (ids_LK, logprobs_LK, mass), mask_L in zip(scorer.score(readable, top_k), unreadable, strict=True):
            unknown_LK = mask_L[:, None] if top_k == OWN_TOKEN else ids_LK >= self._vocabulary
            fitted.append((np.where(unknown_LK, 0, ids_LK), np.where(unknown_LK, -np.inf, logprobs_LK), mass))
        return fitted
