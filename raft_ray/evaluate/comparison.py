"""Joins the evaluations of methods and seeds into one comparison: means, intervals, retention, tests, the front.

Reads blocks as `eval.json` has them (`docs/files.md`) and returns plain data: the content of `compare.json`. Every
score is summarised separately. A score that a method lacks is None, never 0.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

import numpy as np

from raft_ray.evaluate.ifeval import merge_tallies
from raft_ray.evaluate.measures import Measure, Shown, find_measure, measures_in
from raft_ray.evaluate.points import Block, Grid, dominated_by, pareto_front, pareto_point
from raft_ray.maths.stats import Grades, estimate, estimate_of, on_base, paired, shortfall_p

BASE = "base"
REFERENCE = "sft"
"""The method that the others are tested against on the same questions."""


def summarise_methods(
    grid: Grid, chosen: Mapping[str, str], *, main: str = "raft", reference: str = REFERENCE, validation: int = 0
) -> dict[str, Any]:
    """Compares methods over their seeds, and returns the content of `compare.json` (`docs/files.md`).

    Retention is measured against the single evaluation of `base` in `grid`. `chosen` names the grid point that
    represents each method. `main` is the subject of the verdict, and the other methods are tested against `reference`.
    `validation` is the number of held-out questions on which the points were chosen.
    """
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
    # This includes a method that has only one point left because its other points failed.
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
    """Returns each metric's grades by seed and question, given a method's scores in `eval.json` for each seed.

    Metrics that any seed lacks are omitted.
    """
    found: dict[str, Grades] = {}
    for measure in measures_in(Shown.COMPARE, blocks):
        seeds = [measure.grades_in(block) for block in blocks]
        if seeds and all(seeds):
            found[measure.key] = seeds
    return found


def ungraded_measures() -> list[Measure]:
    """Returns the compared measures that have one number per model instead of a grade per question."""
    return [measure for measure in measures_in(Shown.COMPARE) if not measure.grades]


def against_aim(measure: Measure | None, grades: Grades) -> dict[str, Any] | None:
    """Tests whether the mean of `grades` is below a metric's target value (aim), treating only questions as random.

    Returns the aim (`share`), the number of questions (`n`) and `p`, or None if there is no aim or no question.
    """
    if measure is None or measure.aim is None or not grades[0]:
        return None
    questions = len(grades[0])
    return {"share": measure.aim, "n": questions, "p": shortfall_p(float(np.mean(grades)), questions, measure.aim)}


def measured(blocks: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Returns each metric's mean and confidence interval, given a method's scores in `eval.json` for each seed.

    Graded measures are under `scores`. The others are at the top level, and are None if they were not taken.
    """
    found: dict[str, Any] = {"scores": {score: asdict(estimate(one)) for score, one in grades_of(blocks).items()}}
    for measure in ungraded_measures():
        values = [value for block in blocks if (value := measure.value(block)) is not None]
        found[measure.key] = asdict(estimate_of(values)) if len(values) == len(blocks) else None
    return found


def _points(grid: Grid, chosen: Mapping[str, str], scores: list[str]) -> list[dict[str, Any]]:
    """Returns the scores of the base model and of every method at every hyperparameter setting, for `compare.json`.

    Results on the Pareto front of accuracy and KL divergence from the base model are marked.
    """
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
        "aim": against_aim(find_measure(score), own),
    }


def _kinds(blocks: Sequence[Block]) -> dict[str, Any] | None:
    """Sums IFEval's counts by kind of instruction over the seeds. Returns None if a seed lacks them."""
    found = [kinds for block in blocks if (kinds := (block.get("ifeval") or {}).get("kinds"))]
    return merge_tallies(found) if len(found) == len(blocks) else None


def _unjudged(block: Block) -> int:
    """How many answers count against a model because no judge could score them."""
    domain = block.get("domain") or {}
    parts = block.get("open"), domain.get("judged") if domain.get("metric") == "judged" else None
    return sum(part.get("unjudged", 0) for part in parts if part)
