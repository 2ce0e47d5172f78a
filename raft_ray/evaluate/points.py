"""Chooses each method's best point of `compare.grid`, and finds the Pareto front of domain accuracy and drift.

Every method is tuned in the same way, so that none is handicapped by another's learning rate. The test questions are
split once, by a seed: points are chosen on one part and reported on the other. Measures that use other questions, such
as drift and general scores, are reported in full.
"""

import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from raft_ray.errors import ConfigError

Block = dict[str, Any]
Grid = Mapping[str, Mapping[str, Sequence[Block]]]
"""By method and point, the evaluation of every seed."""

ONLY = ""
"""The name of the single point of a method without a grid."""


@dataclass(frozen=True)
class ParetoPoint:
    """A training method's benefit, such as domain accuracy, paired with its cost, such as drift from the base model."""

    gain: float
    """The more the better, such as domain accuracy."""
    loss: float
    """The less the better, such as drift or what was lost of a general score."""

    def dominates(self, other: ParetoPoint) -> bool:
        """Returns whether this point has no less gain and no more loss than `other`, and is better in one of them."""
        return self.gain >= other.gain and self.loss <= other.loss and self != other


def pareto_front[Name](points: Mapping[Name, ParetoPoint]) -> list[Name]:
    """The methods that no other dominates, by falling gain; methods at the same point are all on it."""
    free = [name for name, point in points.items() if not any(one.dominates(point) for one in points.values())]
    return sorted(free, key=lambda name: (-points[name].gain, points[name].loss))


def split_questions(questions: int, share: float, seed: int) -> tuple[list[int], list[int]]:
    """Returns the sorted indices of the validation questions and of the reported questions.

    `share` is the fraction used for validation. Raises `ConfigError` if either part would be empty.
    """
    if not questions:
        raise ConfigError("data.test is missing: it is needed to choose among compare.grid or compare.alphas; set it")
    count = round(questions * share)
    if not 0 < count < questions:
        raise ConfigError(
            f"compare.validation={share:g}: leaves {count} of {questions} test questions to choose a point by and "
            f"{questions - count} to report; name more questions (data.test, eval.domain_rows) or another share"
        )
    drawn = set(random.Random(seed).sample(range(questions), count))
    return sorted(drawn), [place for place in range(questions) if place not in drawn]


def choose_points(grid: Grid, validation: Sequence[int]) -> dict[str, str]:
    """Returns each method's grid point with the highest mean accuracy on the `validation` questions.

    A grid point is one combination of the hyperparameters that a comparison tries. Drift is the KL divergence from the
    base model.

    The lower drift breaks ties. A point with fewer seeds than another is never chosen.
    """
    return {name: _best(points, validation) for name, points in grid.items()}


def reported(grid: Grid, questions: Sequence[int]) -> Grid:
    """Returns a copy of a comparison's results in which the domain grades cover only the indices `questions`.

    These are the test questions that were not used to select hyperparameters.
    """

    def cut(block: Block) -> Block:
        correct = [block["domain"]["correct"][place] for place in questions]
        judged = {key: block["domain"][key] for key in ("metric", "judged") if key in block["domain"]}
        block = block | {"domain": {"correct": correct, **judged}}
        for name, part in (block.get("text") or {}).items():
            block["text"] = {name: {"scores": [part["scores"][place] for place in questions]}}
        return block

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
    """Returns the accuracy and the KL from the base model of a result in `compare.json`, or None without both."""
    if not (result["scores"].get("domain") and result["drift"]):
        return None
    return ParetoPoint(result["scores"]["domain"]["mean"], result["drift"]["mean"])


def points_by_method(points: Iterable[Mapping[str, Any]]) -> dict[str, dict[str, ParetoPoint]]:
    """Returns the accuracy and the KL from the base model in `compare.json`, by method and hyperparameter setting."""
    found: dict[str, dict[str, ParetoPoint]] = {}
    for point in points:
        if place := pareto_point(point):
            found.setdefault(point["method"], {})[point["point"]] = place
    return found


def dominated_by(name: str, points: Mapping[str, ParetoPoint]) -> list[str]:
    """The methods that dominate `name`, in the order of `points`."""
    return [other for other, point in points.items() if point.dominates(points[name])]


def gain_at_loss(points: Mapping[str, ParetoPoint], loss: float) -> float | None:
    """Returns the best gain among the points that lose at most `loss`, or None if all lose more.

    This compares methods at equal drift when each was tried at several learning rates.
    """
    return max((point.gain for point in points.values() if point.loss <= loss), default=None)
