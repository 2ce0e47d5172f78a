"""Leaves learned rows out of the steps, and ends a training in which all are learned (`learner.learned_at`).

A row passes a step if the student, before that step's update, gives its whole answer a high probability. With
`distill.rewordings` each epoch asks it in another wording, so a pass shows that the student can recall it. Such a row
has hardly any gradient, and the step is nearly the same without it.

    passes in a row    0    1    2    3    4
    epochs of rest     0    0    1    2    3

A row is asked again after its rest, since later steps may have overwritten it. Only the rows of streams that teach by
their cross-entropy can be learned, and a training does not end before it has seen each of them once.
"""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from raft_ray.distill.order import RowOrder, SampleId

PASSES = 2
"""A row is learned after this many passes in a row."""
COOLDOWN_SHARE = 0.08
"""Once all rows are learned, the learning rate falls to 0 within this share of the planned steps."""
MIN_COOLDOWN = 3


class _Streak(NamedTuple):
    passes: int
    epoch: int
    """The epoch of the last pass."""


class LearnedRows:
    """Tracks which rows the student has learned. Every rank has one, and gives it the same measurements.

    Args:
        probability: the probability of its answer from which a row passes. With None, no row is ever learned.
        may_end: whether the training ends early once all rows of the table are learned.

    Example:
        >>> learned = LearnedRows(RowOrder(rows=2, batch=2, epochs=9, seed=0), probability=0.9)
        >>> for epoch in range(2):
        ...     learned.update(epoch, {SampleId(epoch, 0): 0.01, SampleId(epoch, 1): 3.0})
        >>> learned.resting(2), learned.resting(3)
        ({SampleId(epoch=2, row=0)}, set())
    """

    def __init__(self, order: RowOrder, probability: float | None, *, may_end: bool = True) -> None:
        self._order, self._probability, self._may_end = order, probability, may_end
        self._streaks: dict[int, _Streak] = {}
        self._learned = 0
        """The number of learned rows of the table."""
        self._taught = [part for part in order.parts if part.stream.teaches and part.stream.cross_entropy]
        self._first_pass = max(part.steps_per_epoch for part in self._taught)
        self.learned_after: int | None = None
        """The number of steps after which all rows were learned, if that has happened."""

    @property
    def last_step(self) -> int:
        """The number of steps after which the training ends."""
        if self.learned_after is None or not self._may_end:
            return self._order.steps
        cooldown = max(MIN_COOLDOWN, round(COOLDOWN_SHARE * self._order.steps))
        return min(self._order.steps, self.learned_after + cooldown)

    def lr_factor(self, step: int) -> float:
        """Returns the factor on the schedule's learning rate, which falls linearly before an early end."""
        if self.learned_after is None or self.last_step == self._order.steps:
            return 1.0
        return (self.last_step - step) / (self.last_step - self.learned_after + 1)

    def watched(self, step: int) -> list[SampleId]:
        """Returns the samples of `step` whose rows can be learned."""
        if self._probability is None:
            return []
        return [each for each in self._order.batch_of(step) if any(part.owns(each) for part in self._taught)]

    def resting(self, step: int) -> set[SampleId]:
        """Returns the samples that `step` leaves out. One row of the table always stays, so that a step has a loss."""
        watched = self.watched(step)
        resting = {each for each in watched if self._rests(each)}
        own = list(filter(self._order.owns, watched))
        return resting - set(own[:1]) if resting.issuperset(own) else resting

    def update(self, step: int, nats: Mapping[SampleId, float]) -> None:
        """Takes in the negative log-likelihood of the answer of each sample that `step` has trained."""
        if self._probability is None:
            return
        for sample, loss in nats.items():
            before = self._streaks.pop(sample.row, _Streak(0, 0)).passes
            passes = before + 1 if math.exp(-loss) >= self._probability else 0
            if passes:
                self._streaks[sample.row] = _Streak(passes, sample.epoch)
            if self._order.owns(sample):
                self._learned += (passes >= PASSES) - (before >= PASSES)
        if self.learned_after is None and self._learned == self._order.rows and step + 1 >= self._first_pass:
            self.learned_after = step + 1

    def state_dict(self) -> dict[str, Any]:
        """Returns the state for a checkpoint, in values that JSON can hold."""
        streaks = [[row, *streak] for row, streak in sorted(self._streaks.items())]
        return {"streaks": streaks, "learned_after": self.learned_after}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continues from a `state_dict`. An empty one, as in a checkpoint of an earlier release, knows no row."""
        if self._probability is None:
            return
        self._streaks = {row: _Streak(passes, epoch) for row, passes, epoch in state.get("streaks", ())}
        self._learned = sum(row < self._order.rows and each.passes >= PASSES for row, each in self._streaks.items())
        self.learned_after = state.get("learned_after")

    def _rests(self, sample: SampleId) -> bool:
        streak = self._streaks.get(sample.row)
        return streak is not None and streak.passes >= PASSES and sample.epoch < streak.epoch + streak.passes
