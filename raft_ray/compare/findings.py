"""Writes a comparison's findings: each method's scores, the grid's results, caveats and failures.

The headline comes from `raft_ray.report.verdict`.
"""

import re
from typing import Any

from raft_ray.evaluate.comparison import BASE
from raft_ray.evaluate.measures import is_domain_score
from raft_ray.evaluate.points import ONLY, ParetoPoint, gain_at_loss, points_by_method
from raft_ray.maths.stats import describe_retention
from raft_ray.report.inputs import at
from raft_ray.report.verdict import (
    FACTS_UNMEASURED,
    chance,
    describe_aim,
    describe_drift,
    has_facts,
    headline,
    score_label,
)
from raft_ray.report.words import format_number, format_percent, method_label

OPD = "opd"
DRIFT_ALONE = "No general score was taken (eval.ifeval_rows, eval.tasks); a model can lose one at little drift."
ONE_SEED = "With one seed, intervals and p values hold only for these models; another seed may differ (compare.seeds)."
_NUMBER = re.compile(r"([\w.]+)=(\d+(?:\.\d+)?(?:e[-+]\d+)?)(?:,|$)")
"""A key and its number in the name of a point."""


def findings(comparison: dict[str, Any], failed: dict[str, str] | None = None) -> list[str]:
    """Returns a comparison's conclusions as sentences: headline, hyperparameter grid, each method, caveats, failures.

    The headline needs an evaluation of the main method. `failed` maps trainings to the reasons why they failed.
    """
    methods, main, failed = comparison["methods"], comparison["main"], failed or {}
    compared = dict.fromkeys((main, comparison["reference"]))
    lines = [headline(comparison)] if main in methods else []
    lost = [name for name in failed if name.partition("/")[0] in compared]
    if lines and lost:
        lines[0] += f" This leaves out what failed: {', '.join(lost)}."
        if comparison["points"]:
            lines[0] += " A point of the grid that lacks a seed is not chosen, even the best; --resume tries again."
    elif main not in methods and failed:
        lines = [f"{method_label(main)}, which this comparison is about, could not be compared."]
    lines += frontier(comparison)
    lines += [_line(name, comparison) for name in methods if name != BASE]
    if edges := _at_edges(comparison):
        lines.append(f"Chosen at an end of the grid, beyond which a method may do better: {', '.join(edges)}.")
    if all(is_domain_score(score) for result in methods.values() for score in result["scores"]):
        lines.append(DRIFT_ALONE)
    if main in methods and not has_facts(methods[main]):
        lines.append(FACTS_UNMEASURED)
    if all(methods[name]["seeds"] == 1 for name in compared.keys() & methods.keys() or methods):
        lines.append(ONE_SEED)
    return lines + [f"{method_label(name)} failed: {reason}" for name, reason in failed.items()]


def _at_edges(comparison: dict[str, Any]) -> list[str]:
    """Lists the chosen hyperparameter values that were the lowest or highest tried, such as `SFT at lr=0.0002`.

    A better value may then lie outside the range that the comparison searched.

    Keys with fewer than three values are skipped, since each of their values is an end.
    """
    found = []
    for name, chosen in comparison["chosen"].items():
        pairs = [
            pair for one in comparison["points"] if one["method"] == name for pair in _NUMBER.findall(one["point"])
        ]
        for key, value in _NUMBER.findall(chosen):
            tried = {float(number) for other, number in pairs if other == key}
            is_limit = float(value) in (0, 1)  # Shares and counts cannot go beyond these values.
            if len(tried) > 2 and float(value) in (min(tried), max(tried)) and not is_limit:
                found.append(f"{method_label(name)} at {key}={value}")
    return found


def frontier(comparison: dict[str, Any]) -> list[str]:
    """Returns sentences that compare the methods over all grid points.

    A grid point is one combination of the hyperparameters that a comparison tries. Drift is the KL divergence from the
    base model. The reference is the baseline method, usually SFT.

    They give the main method's accuracy at half the drift of the reference's best point, the points that dominate its
    chosen point, and its accuracy at OPD's drifts. The list is empty without a grid or an evaluation of that method.
    """
    points, main = points_by_method(comparison["points"]), comparison["main"]
    ours, name = points.get(main), method_label(main)
    if not ours:
        return []
    lines = []
    if main != comparison["reference"] and (rivals := points.get(comparison["reference"])):
        other = method_label(comparison["reference"])
        best, point = max(rivals.items(), key=lambda entry: (entry[1].gain, -entry[1].loss))
        lines.append(
            f"With at most half the drift of {other}'s best point ({f'{best}: ' if best else ''}{_at(point)}): "
            f"{_describe_best_accuracy(name, ours, point.loss / 2)}, "
            f"{_describe_best_accuracy(other, rivals, point.loss / 2)}."
        )
    others = {
        f"{method_label(method)}{f' at {label}' if label else ''} ({_at(point)})": point
        for method, found in points.items()
        if method not in (main, BASE)
        for label, point in found.items()
    }
    chosen = ours.get(comparison["chosen"].get(main, next(iter(ours))))
    if chosen and (beaten_by := [other for other, point in others.items() if point.dominates(chosen)]):
        lines.append(
            f"{' and '.join(beaten_by)} {'is' if len(beaten_by) == 1 else 'are'} at least as accurate as {name}'s "
            f"chosen point ({_at(chosen)}), with no more drift."
        )
    if main != OPD and (rivals := points.get(OPD)):
        lines.append(_at_equal_drift(name, ours, method_label(OPD), rivals))
    if lines:
        base = f"; the base has {format_percent(points[BASE][ONLY].gain)}" if BASE in points else ""
        lines.append(f"These points are picked on the reported questions, without a test{base}.")
    return lines


def _at_equal_drift(name: str, ours: dict[str, ParetoPoint], other: str, rivals: dict[str, ParetoPoint]) -> str:
    """Returns a sentence on how many of the method `other`'s results the method `name` beats at no more drift.

    `ours` and `rivals` hold the two methods' points: the accuracy and drift of each hyperparameter setting. Drift is
    the KL divergence from the base model.

    Rival points that drift less than all of the method's points cannot be compared.
    """
    reached_at = [(gain_at_loss(ours, point.loss), point.gain) for point in rivals.values()]
    compared = [(reached, gain) for reached, gain in reached_at if reached is not None]
    if not compared:
        return f"Nothing can be said of {name} at {other}'s drifts: it has no point that drifts as little."
    won = sum(reached > gain for reached, gain in compared)
    beyond = len(rivals) - len(compared)
    rest = f"; {beyond} more {'drifts' if beyond == 1 else 'drift'} less than any of {name}'s" if beyond else ""
    return f"At the drift of {other}'s points {name} is more accurate in {won} of {len(compared)}{rest}."


def _at(point: ParetoPoint) -> str:
    return f"{format_percent(point.gain)}, drift {format_number(point.loss, 2)}"


def _describe_best_accuracy(name: str, points: dict[str, ParetoPoint], loss: float) -> str:
    """Returns a phrase with a method's best accuracy among results whose KL from the base model is at most `loss`."""
    gain = gain_at_loss(points, loss)
    return f"{name} drifts further everywhere" if gain is None else f"{name} reaches {format_percent(gain)}"


def _line(name: str, comparison: dict[str, Any]) -> str:
    """Summarises one method, as in `RAFT: domain accuracy 41% ...; keeps 97% of IFEval ...`."""
    result, reference = comparison["methods"][name], comparison["reference"]
    parts = [_domain(result["scores"].get("domain"), method_label(reference))]
    for score, values in result["scores"].items():
        if values and values.get("aim"):
            parts.append(f"{score_label(score)} {describe_aim(values)}")
        elif score != "domain" and values and is_domain_score(score):
            parts.append(f"{score_label(score)} {format_percent(values['mean'])}")
        elif score != "domain" and values and values["base"] is not None:
            kept, label = values["retention"], score_label(score)
            none = f"{label} {format_percent(values['mean'])}, of which the base had none"
            test = "" if kept == 1 else f", {chance(values['on_base'])}"
            parts.append(none if kept is None else f"keeps {describe_retention(values)} of {label}{test}")
    if result["drift"]:
        other = at(comparison["methods"], f"{reference}.drift.mean") if name != reference else None
        parts.append(describe_drift(result["drift"]["mean"], other, method_label(reference)))
    seeds = f" ({result['seeds']} seeds)" if result["seeds"] > 1 else ""
    point = comparison["chosen"].get(name)
    where = f" at {point}" if point else ""
    if sum(one["method"] == name for one in comparison["points"]) > 1:
        where += f", chosen on {comparison['validation_questions']} other questions"
    return f"{method_label(name)}{where}{seeds}: {'; '.join(parts)}."


def _domain(domain: dict[str, Any] | None, reference: str) -> str:
    if not domain:
        return "domain accuracy not measured"
    mean, low, high = (format_percent(domain[end]) for end in ("mean", "low", "high"))
    text = f"domain accuracy {mean} [{low} to {high}]"
    for key, rival in (("on_base", "the base"), ("against", reference)):
        if test := domain[key]:
            gap = f"{100 * test['difference']['mean']:+.1f} points"
            text += f", {gap} on {rival} ({chance(test)})"
    return text
