"""Joins the evaluations of methods and seeds into one comparison: means, intervals, retention, tests, the front.

Reads blocks as `eval.json` has them (`docs/files.md`) and returns plain data: the content of `compare.json`. Every
score is a measurement of its own; what a method lacks is none, never 0.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

import numpy as np

from raft_ray.evaluate.ifeval import joined
from raft_ray.evaluate.points import Block, Grid, dominated_by, pareto_front, pareto_point
from raft_ray.stats import Grades, estimate, estimate_of, on_base, paired

BASE = "base"
REFERENCE = "sft"
"""The method that the others are tested against on the same questions."""

NUMBERS = {
    "drift": ("drift", "kl", "Drift (nats per token)"),
    "drift_first": ("drift", "kl_first", "Drift (first tokens)"),
    "agreement": ("drift", "top1_agreement", "Top-1 agreement"),
    "words": ("length", "words_mean", "Words (general)"),
    "weight_distance": ("weight_distance", "total", "Weight distance"),
    "seconds": ("training", "seconds", "Steps (seconds)"),
}
"""Of each key of the comparison: part of a block, the number in it, and what it is called."""


def summarise_methods(
    grid: Grid, chosen: Mapping[str, str], *, main: str = "raft", reference: str = REFERENCE, validation: int = 0
) -> dict[str, Any]:
    """The comparison of methods, each with its evaluation of every seed: `compare.json` of `docs/files.md`. `grid`:
    its `base` (one evaluation) is what retention is measured against. `chosen`: the point that stands for each method.
    `main`: what the comparison is about. `reference`: what the others are tested against. `validation`: how many other
    questions the points were chosen on."""
    methods = {name: points[chosen[name]] for name, points in grid.items()}
    if not methods or not all(methods.values()):
        raise ValueError("a comparison needs methods, and each at least one evaluation")
    grades = {name: grades_of(blocks) for name, blocks in methods.items()}
    scores = list(dict.fromkeys(score for found in grades.values() for score in found))
    results: dict[str, dict[str, Any]] = {
        name: {
            "seeds": len(blocks),
            **measured(blocks),
            "scores": {score: _score(score, name, reference, grades) for score in scores},
            "ifeval_kinds": _kinds(blocks),
            "unjudged": sum(map(_unjudged, blocks)),
        }
        for name, blocks in methods.items()
    }
    where = {name: point for name, result in results.items() if (point := pareto_point(result))}
    for name, result in results.items():
        result["dominated_by"] = dominated_by(name, where) if name in where else None
    # Also a point that is left of several, where the others failed.
    several = {name: point for name, point in chosen.items() if len(grid[name]) > 1 or (point and validation)}
    return {
        "main": main,
        "reference": reference,
        "methods": results,
        "front": pareto_front(where),
        "chosen": several,
        "validation_questions": validation,
        "points": _points(grid, chosen, scores) if several else [],
    }


def grades_of(blocks: Sequence[Mapping[str, Any]]) -> dict[str, Grades]:
    """By score that was taken of all seeds: right or wrong, or in [0, 1], on each question of each seed."""
    found: defaultdict[str, list[Sequence[float]]] = defaultdict(list)
    for block in blocks:
        parts = {"domain": block.get("domain"), "ifeval": block.get("ifeval")}
        parts |= {f"mmlu {shots}": result for shots, result in (block.get("mmlu") or {}).items()}
        for score, part in {**parts, "open": block.get("open")}.items():
            if part:
                found[score].append(part["scores" if score == "open" else "correct"])
    return {score: seeds for score, seeds in found.items() if len(seeds) == len(blocks)}


def measured(blocks: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """What the evaluations of a method's seeds say, each with its interval: `scores` (`grades_of`), and `NUMBERS`,
    none where one was not measured."""
    found: dict[str, Any] = {"scores": {score: asdict(estimate(one)) for score, one in grades_of(blocks).items()}}
    for key, (part, number, _) in NUMBERS.items():
        values = [block[part][number] for block in blocks if number in (block.get(part) or {})]
        found[key] = asdict(estimate_of(values)) if len(values) == len(blocks) else None
    return found


def _points(grid: Grid, chosen: Mapping[str, str], scores: list[str]) -> list[dict[str, Any]]:
    """Every point of every method, the base's included, and which of them no other beats."""
    found = []
    for name, points in grid.items():
        for point, blocks in points.items():
            facts = {"method": name, "point": point, "seeds": len(blocks), "chosen": chosen[name] == point}
            found.append({**facts, **measured(blocks)})
            found[-1]["scores"] = {score: found[-1]["scores"].get(score) for score in scores}
    front = pareto_front({number: place for number, one in enumerate(found) if (place := pareto_point(one))})
    return [{**point, "front": number in front} for number, point in enumerate(found)]


def _score(score: str, name: str, reference: str, grades: Mapping[str, Mapping[str, Grades]]) -> dict[str, Any] | None:
    own, base, rival = (grades.get(method, {}).get(score, []) for method in (name, BASE, reference))
    if not own:
        return None
    return {
        **asdict(estimate(own)),
        # A base that scored 0 had nothing to retain; this tells it from one that was not measured.
        "base": float(np.mean(base)) if base else None,
        **on_base(own, base if name != BASE else []),
        "against": asdict(paired(own, rival, both_trained=name != BASE)) if rival and name != reference else None,
    }


def _kinds(blocks: Sequence[Block]) -> dict[str, Any] | None:
    """What was followed by kind of instruction, of all seeds together; none where one was not counted."""
    found = [kinds for block in blocks if (kinds := (block.get("ifeval") or {}).get("kinds"))]
    return joined(found) if len(found) == len(blocks) else None


def _unjudged(block: Block) -> int:
    """How many answers count against a model because no judge could score them."""
    domain = block.get("domain") or {}
    parts = block.get("open"), domain.get("judged") if domain.get("metric") == "judged" else None
    return sum(part.get("unjudged", 0) for part in parts if part)
