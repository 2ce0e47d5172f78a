"""Evaluations, and comparisons of them without a grid, for the tests of what is made of them."""

from typing import Any

from raft_ray.evaluate.comparison import summarise_methods
from raft_ray.evaluate.points import ONLY


def compare(methods: dict[str, list[dict[str, Any]]], main: str = "raft") -> dict[str, Any]:
    """The comparison of these evaluations by method."""
    grid = {name: {ONLY: blocks} for name, blocks in methods.items()}
    return summarise_methods(grid, dict.fromkeys(grid, ONLY), main=main)


def evaluation(correct: list[bool], drift: float, **others: Any) -> dict[str, Any]:
    """An evaluation with these grades on the domain's questions. `others`: parts in place of the usual ones."""
    return {
        "domain": {"correct": correct},
        "ifeval": {"correct": [place < 20 for place in range(50)]},
        "mmlu": None,
        "length": {"words_mean": 80.0},
        "drift": {"kl": drift, "kl_first": 2 * drift, "top1_agreement": 0.9},
        "weight_distance": {"total": 0.02, "layers": {"0": 0.01, "1": 0.03}},
        **others,
    }
