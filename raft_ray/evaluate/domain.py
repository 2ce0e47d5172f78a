"""Domain accuracy: the share of responses that are right, by each measure that was taken.

A written response is matched by `contains` or `exact` (`raft_ray.matching.right_answers`). Where rows name choices, the
model's choice can be read off its log-likelihoods instead (`raft_ray.models.likelihood`).
"""

from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Any

from raft_ray.config import DomainMetric
from raft_ray.matching.right_answers import contains, exact

__all__ = ["contains", "domain_scores", "exact"]


def domain_scores(grades: Mapping[str, Sequence[bool]], metric: DomainMetric) -> dict[str, Any]:
    """Builds the `domain` part of `eval.json`, with every measure taken and the one reported as accuracy.

    Args:
        grades: for each measure (`contains`, `exact`, `choice`, `choice_norm`, `letter`, `judged`), whether each
            question was answered right.
        metric: the measure behind `accuracy` and `correct`. `auto` takes `choice` or `entailment` if available, and
            otherwise `contains`.

    Returns `{"accuracy", "n", "correct", "metric", "metrics": {measure: {"accuracy", "correct"}}}`. Raises
    `ValueError` where the measures differ in length or nothing was asked."""
    counts = {len(rights) for rights in grades.values()}
    if len(counts) != 1 or 0 in counts:
        raise ValueError(f"domain measures over {sorted(counts)} questions")
    chosen = metric.value
    if metric is DomainMetric.auto:
        chosen = next((name for name in ("choice", "entailment") if name in grades), "contains")
    metrics = {name: {"accuracy": fmean(rights), "correct": list(rights)} for name, rights in grades.items()}
    return {**metrics[chosen], "n": counts.pop(), "metric": chosen, "metrics": metrics}
