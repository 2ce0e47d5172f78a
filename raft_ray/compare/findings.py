"""The comparison in plain words: what each method gained and kept, and whether RAFT kept its promise on this data.

Says no more than the numbers hold: a difference counts only where the paired test finds it, and what was not measured
is named as such. Few seeds leave much open, which must not flatter the main method: a gain counts once the seeds bear
it out, a loss as soon as the trained models show it.
"""

from __future__ import annotations

import re
from typing import Any

from raft_ray.compare.points import ONLY, ParetoPoint, gain_at_loss, points_by_method
from raft_ray.evaluate.statistics import describe_retention
from raft_ray.report.inputs import at
from raft_ray.report.verdict import (
    BASE,
    chance,
    describe_drift,
    doubted,
    drift_sign,
    forgotten,
    is_behind,
    score_label,
    sign,
    sign_of_models,
    spoiled,
    standing,
)
from raft_ray.report.words import format_number, format_percent, method_label

OPD = "opd"
DRIFT_ALONE = "No general score was taken (eval.ifeval_rows, eval.mmlu); a model can lose one at little drift."
ONE_SEED = "With one seed, intervals and p are of these very models; another training may differ (compare.seeds)."
_NUMBER = re.compile(r"([\w.]+)=(\d+(?:\.\d+)?(?:e[-+]\d+)?)(?:,|$)")
"""A key and its number in the name of a point."""


def verdict(comparison: dict[str, Any], failed: dict[str, str] | None = None) -> list[str]:
    """Sentences, the first of which is the headline: the summary, where there is what it compares, the grid's points, a
    line per method, what is left open, what failed (`{training: reason}`)."""
    methods, main, failed = comparison["methods"], comparison["main"], failed or {}
    compared = dict.fromkeys((main, comparison["reference"]))
    lines = [summary(comparison)] if compared.keys() <= methods.keys() else []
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
    if all(result["scores"].keys() <= {"domain"} for result in methods.values()):
        lines.append(DRIFT_ALONE)
    if all(methods[name]["seeds"] == 1 for name in compared.keys() & methods.keys() or methods):
        lines.append(ONE_SEED)
    return lines + [f"{method_label(name)} failed: {reason}" for name, reason in failed.items()]


def summary(comparison: dict[str, Any]) -> str:
    """Whether the main method learned at least as much as the reference while staying closer to the base, and
    without a clear loss of a general score; both were evaluated."""
    methods, reference, main = comparison["methods"], comparison["reference"], comparison["main"]
    name, other = method_label(main), method_label(reference)
    if main == reference:
        return f"{name} is what this comparison is about, and what its other methods are tested against."
    domain = methods[main]["scores"].get("domain") or {}
    against, on_base = domain.get("against"), domain.get("on_base")
    moved = drift_sign(*((methods[one]["drift"] or {}).get("mean") for one in (main, reference)))
    if against is None or moved is None:
        what = "domain accuracy" if against is None else "drift"
        return f"Nothing can be said of {name}'s promise: {what} was not measured for it and {other}."
    gained, learned = _cautious_sign(on_base) if on_base else None, _cautious_sign(against)
    behind, lost, doubt = is_behind(against), forgotten(methods[main]["scores"]), doubted(methods[main]["scores"])
    doubt += _doubts(comparison)
    if on_base and gained == 0 and sign_of_models(on_base):
        reached = f"{format_percent(domain['mean'])} right, the base {format_percent(domain['base'])}"
        few = f"{name} was trained with too few seeds to say whether it learned the domain"
        worse = f" It {standing(other, None, learned, moved, behind=behind)}." * (learned < 0 or behind or moved >= 0)
        return f"{few} ({reached}); name more in compare.seeds.{worse}{lost}{doubt}"
    said = standing(other, gained, learned, moved, behind=behind)
    if gained is not None and gained <= 0:
        return f"{name} {said}.{lost}{doubt}"
    rivals = set(methods[main]["dominated_by"] or []) - {BASE, reference}
    if better := sorted(map(method_label, rivals)):
        said += f"; {' and '.join(better)} did at least as well in both"
    kept = "kept part of" if learned < 0 or lost else "may have kept" if behind or doubt else "kept"
    return f"{name} {'did not keep' if moved >= 0 else kept} its promise on this data: it {said}.{lost}{doubt}"


def _doubts(comparison: dict[str, Any]) -> str:
    """Sentences on what means hide: a rival that broke down, in all seeds or in one, and a model that fell silent."""
    methods, other = comparison["methods"], method_label(comparison["reference"])
    own, rival = methods[comparison["main"]], methods[comparison["reference"]]
    said = spoiled(other, at(rival, "scores.domain.on_base"))
    least = rival["drift"]["low"]
    if least is not None and least <= own["drift"]["mean"] < rival["drift"]["mean"]:
        most = format_number(rival["drift"]["high"], 2)
        said += f" A seed of {other} drifted no further (its seeds: {format_number(least, 2)} to {most})."
    words, before = at(own, "words.mean"), at(methods, f"{BASE}.words.mean")
    if before and words is not None and words < before / 2:
        said += f" Its general answers have {format_percent(words / before)} of the base's length."
    return said


def _at_edges(comparison: dict[str, Any]) -> list[str]:
    """`SFT at lr=0.0002` for each chosen number that is the least or greatest of three or more; of two either is."""
    found = []
    for name, chosen in comparison["chosen"].items():
        pairs = [
            pair for one in comparison["points"] if one["method"] == name for pair in _NUMBER.findall(one["point"])
        ]
        for key, value in _NUMBER.findall(chosen):
            tried = {float(number) for other, number in pairs if other == key}
            is_limit = float(value) in (0, 1)  # where shares and counts end
            if len(tried) > 2 and float(value) in (min(tried), max(tried)) and not is_limit:
                found.append(f"{method_label(name)} at {key}={value}")
    return found


def _cautious_sign(test: dict[str, Any]) -> int:
    return min(sign(test), sign_of_models(test))


def frontier(comparison: dict[str, Any]) -> list[str]:
    """What all points of the grid say: the main method at half of the drift of the reference's best point, who beats
    its chosen point, and how it stands at OPD's drifts. Empty without a grid, or where it was not evaluated."""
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
            f"{_reached(name, ours, point.loss / 2)}, {_reached(other, rivals, point.loss / 2)}."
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
    """At how many of the rival's points a method is more accurate with no more drift; where it drifts further
    everywhere, nothing can be said."""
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


def _reached(name: str, points: dict[str, ParetoPoint], loss: float) -> str:
    """What a method reaches with no more drift than `loss`, at its best point there."""
    gain = gain_at_loss(points, loss)
    return f"{name} drifts further everywhere" if gain is None else f"{name} reaches {format_percent(gain)}"


def _line(name: str, comparison: dict[str, Any]) -> str:
    """`RAFT: domain accuracy 41% (+25 points on the base; ...), keeps 97% of IFEval, ...`."""
    result, reference = comparison["methods"][name], comparison["reference"]
    parts = [_domain(result["scores"].get("domain"), method_label(reference))]
    for score, values in result["scores"].items():
        if score != "domain" and values and values["base"] is not None:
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
