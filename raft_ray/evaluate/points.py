"""The points of a comparison (`compare.grid`): which one stands for each method, and which ones no other beats in both
domain accuracy and drift.

Every method is tuned in the same way, so that none is handicapped by another's learning rate. The test questions are
split once, by a seed: on one part each method's point is chosen, on the other it is reported. What is measured on
other questions (drift, general scores) is reported as it is.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from raft_ray.errors import ConfigError

Name = TypeVar("Name")
Block = dict[str, Any]
Grid = Mapping[str, Mapping[str, Sequence[Block]]]
"""By method and point, the evaluation of every seed."""

ONLY = ""
"""The point of a method that has no other."""


@dataclass(frozen=True)
class ParetoPoint:
    """Where a method stands."""

    gain: float
    """The more the better, such as domain accuracy."""
    loss: float
    """The less the better, such as drift or what was lost of a general score."""

    def dominates(self, other: ParetoPoint) -> bool:
        """At least as good in both, and better in one."""
        return self.gain >= other.gain and self.loss <= other.loss and self != other


def pareto_front(points: Mapping[Name, ParetoPoint]) -> list[Name]:
    """The methods that no other dominates, by falling gain; methods at the same point are all on it."""
    free = [name for name, point in points.items() if not any(one.dominates(point) for one in points.values())]
    return sorted(free, key=lambda name: (-points[name].gain, points[name].loss))


def split_questions(questions: int, share: float, seed: int) -> tuple[list[int], list[int]]:
    """Places of the questions for validation, and of those reported, in order. `share`: part of the test questions on
    which points are chosen. Raises `ConfigError` where either has none."""
    if not questions:
        raise ConfigError("data.test is missing: on it compare.grid's and compare.alphas' values are chosen; name one")
    count = round(questions * share)
    if not 0 < count < questions:
        raise ConfigError(
            f"compare.validation={share:g}: leaves {count} of {questions} test questions to choose a point by and "
            f"{questions - count} to report; name more questions (data.test, eval.domain_rows) or another share"
        )
    drawn = set(random.Random(seed).sample(range(questions), count))
    return sorted(drawn), [place for place in range(questions) if place not in drawn]


def choose_points(grid: Grid, validation: Sequence[int]) -> dict[str, str]:
    """Each method's point: the one with the highest mean accuracy over seeds and `validation` questions, of equals the
    one that drifted least. A point that misses a seed that another has is not taken."""
    return {name: _best(points, validation) for name, points in grid.items()}


def reported(grid: Grid, questions: Sequence[int]) -> Grid:
    """Every evaluation with the domain's grades on these questions alone, which `choose_points` did not see."""

    def cut(block: Block) -> Block:
        correct = [block["domain"]["correct"][place] for place in questions]
        judged = {key: block["domain"][key] for key in ("metric", "judged") if key in block["domain"]}
        return block | {"domain": {"correct": correct, **judged}}

    return {name: {point: [*map(cut, blocks)] for point, blocks in points.items()} for name, points in grid.items()}


def _best(points: Mapping[str, Sequence[Block]], validation: Sequence[int]) -> str:
    seeds = max(len(blocks) for blocks in points.values())
    whole = {point: blocks for point, blocks in points.items() if len(blocks) == seeds}

    def order(point: str) -> tuple[float, float]:
        blocks = whole[point]
        right = sum(block["domain"]["correct"][place] for block in blocks for place in validation)
        drift = sum(block["drift"]["kl"] for block in blocks if block.get("drift"))
        return -right, drift

    return min(whole, key=order)


def pareto_point(result: Mapping[str, Any]) -> ParetoPoint | None:
    """Where a method or point of `compare.json` stands; none without both domain accuracy and drift."""
    if not (result["scores"].get("domain") and result["drift"]):
        return None
    return ParetoPoint(result["scores"]["domain"]["mean"], result["drift"]["mean"])


def points_by_method(points: Iterable[Mapping[str, Any]]) -> dict[str, dict[str, ParetoPoint]]:
    """Where the points of a grid stand, by method and point; `points` as in `compare.json`."""
    found: dict[str, dict[str, ParetoPoint]] = {}
    for point in points:
        if place := pareto_point(point):
            found.setdefault(point["method"], {})[point["point"]] = place
    return found


def dominated_by(name: str, points: Mapping[str, ParetoPoint]) -> list[str]:
    """The methods that dominate `name`, in the order of `points`."""
    return [other for other, point in points.items() if point.dominates(points[name])]


def gain_at_loss(points: Mapping[str, ParetoPoint], loss: float) -> float | None:
    """The best gain of the methods that lose no more than `loss`; none where all lose more. Compares two methods at
    equal drift, each tried at several learning rates: with the front of each."""
    return max((point.gain for point in points.values() if point.loss <= loss), default=None)
