"""What several comparisons say together: each method's averages over their domains, and a chart of every point.

    python benchmarks/domains.py RUN [RUN ...] [--chart OUT.png]

A RUN is the folder of a `raft-ray compare`, or its `compare.json`; `A,B` joins the methods of two on one domain.
Methods stand at the point chosen for them on validation questions. Ratios to SFT and to the base are those of the
means: a mean of ratios is ruled by a domain in which SFT has next to nothing right. Differences have the interval that
the domains' own make together, which is too narrow where two RUNs are seeds of one domain. Only methods that every
domain has are averaged; the others are named.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence
from math import hypot
from pathlib import Path
from statistics import mean
from typing import Any

from raft_ray.compare.points import gain_at_loss, points_by_method
from raft_ray.evaluate.statistics import Estimate
from raft_ray.report.inputs import at
from raft_ray.report.verdict import ParetoPoint, pareto_front
from raft_ray.report.words import method_label

Comparison = dict[str, Any]
REFERENCE = "sft"
COLUMNS = (
    "method",
    "domain accuracy",
    "of SFT's",
    "points on SFT",
    "drift, nats per token",
    "of SFT's",
    "IFEval",
    "of the base's",
    "points on the base",
    "words, of the base's",
)


def averages(domains: dict[str, Comparison]) -> list[list[str]]:
    """A row of cells for each method, as `COLUMNS`."""
    found = [comparison["methods"] for comparison in domains.values()]
    names = [name for name in found[0] if all(name in methods for methods in found)]
    rows = []
    for name in names:
        accuracy, drift, ifeval, words = (_values(found, name, key) for key in ("domain", "drift", "ifeval", "words"))
        cells = [_mean(accuracy, ".1%"), _ratio(accuracy, _values(found, REFERENCE, "domain"))]
        cells += [_difference(found, name, "domain", "against")]
        cells += [_mean(drift, ".3f"), _ratio(drift, _values(found, REFERENCE, "drift"))]
        cells += [_mean(ifeval, ".1%"), _ratio(ifeval, _values(found, "base", "ifeval"))]
        cells += [_difference(found, name, "ifeval", "on_base")]
        rows.append([method_label(name), *cells, _ratio(words, _values(found, "base", "words"))])
    return rows


def average(estimates: Sequence[Estimate], *, independent: bool = True) -> Estimate:
    """The mean of several estimates, such as one per domain, with its interval; none where one of them has none.
    `independent`: each side's width is `sqrt(Σ wᵢ²) / n`. Estimates over the same questions are not: their errors may
    be all the same, and the widths are averaged. Raises `ValueError` for nothing."""
    middle, n = mean(one.mean for one in estimates), len(estimates)
    below = [one.mean - one.low for one in estimates if one.low is not None]
    above = [one.high - one.mean for one in estimates if one.high is not None]
    if len(below) < n or len(above) < n:
        return Estimate(middle, None, None)
    low, high = (hypot(*widths) / n if independent else mean(widths) for widths in (below, above))
    return Estimate(middle, middle - low, middle + high)


def aims(domains: dict[str, Comparison]) -> list[str]:
    """In each domain and on average: what RAFT and SFT reach with at most half the drift of SFT's best point, and RAFT
    at the drift of each of OPD's."""
    lines, reached = [], []
    for domain, comparison in domains.items():
        places = _places(comparison)
        if not {"raft", REFERENCE} <= places.keys():
            lines.append(f"{domain} lacks RAFT or SFT, which the aims are about")
            continue
        best = max(places[REFERENCE].values(), key=lambda place: (place.gain, -place.loss))
        raft, sft = (gain_at_loss(places[name], best.loss / 2) for name in ("raft", REFERENCE))
        reached.append((best.gain, raft or 0.0))
        level = [
            f"{'none' if ours is None else f'{ours:.1%}'} to {place.gain:.1%} at {place.loss:.3f}"
            for place in places.get("opd", {}).values()
            for ours in [gain_at_loss(places["raft"], place.loss)]
        ]
        lines.append(
            f"{domain}: SFT's best point {best.gain:.1%} at {best.loss:.3f}; with at most half of that drift RAFT "
            f"{'none' if raft is None else f'{raft:.1%}'}, SFT {'none' if sft is None else f'{sft:.1%}'}; "
            f"RAFT to OPD at its drifts: {', '.join(level) or 'no OPD'}"
        )
    if len(reached) < len(domains):
        return lines
    best, raft = (mean(values) for values in zip(*reached, strict=True))
    lines.append(f"average: SFT's best points {best:.1%}; RAFT with at most half of their drift {raft:.1%} (none as 0)")
    return lines


def _values(found: list[dict[str, Any]], name: str, key: str) -> list[float]:
    """Of each domain; nothing where one lacks the method or the measure."""
    results = [methods.get(name, {"scores": {}}) for methods in found]
    measures = [result["scores"].get(key) or result.get(key) for result in results]
    return [float(measure["mean"]) for measure in measures] if all(measures) else []


def _mean(values: list[float], form: str) -> str:
    return format(mean(values), form) if values else ""


def _ratio(values: list[float], others: list[float]) -> str:
    """The ratio of the means; none where the rival has 0, as the base's drift."""
    return f"{mean(values) / mean(others):.0%}" if values and any(others) else ""


def _difference(found: list[dict[str, Any]], name: str, score: str, rival: str) -> str:
    """The mean difference to a rival in points; blank for the rival itself."""
    tests = [at(methods[name]["scores"], f"{score}.{rival}") for methods in found]
    if not all(tests):
        return ""
    # IFEval's prompts are the same everywhere.
    one = average([Estimate(**test["difference"]) for test in tests], independent=score == "domain")
    points = f"{100 * one.mean:+.1f}"
    if one.low is None or one.high is None:
        return points
    return f"{points} ({100 * one.low:+.1f} to {100 * one.high:+.1f})"


def _places(comparison: Comparison) -> dict[str, dict[str, ParetoPoint]]:
    """Where each method's points stand in accuracy and drift."""
    return points_by_method(_every_point(comparison))


def _instructions(comparison: Comparison) -> dict[str, dict[str, ParetoPoint]]:
    """Where they stand in accuracy and in the share of the base's IFEval that is lost; nowhere if it was not taken."""
    base = comparison["methods"]["base"]["scores"].get("ifeval")
    found: dict[str, dict[str, ParetoPoint]] = {}
    for one in _every_point(comparison) if base and base["mean"] else []:
        right, followed = (at(one, f"scores.{score}.mean") for score in ("domain", "ifeval"))
        if right is not None and followed is not None:
            found.setdefault(one["method"], {})[one["point"]] = ParetoPoint(right, 1 - followed / base["mean"])
    return found


def _every_point(comparison: Comparison) -> list[dict[str, Any]]:
    """A comparison without a grid has one point per method."""
    methods = comparison["methods"].items()
    return comparison["points"] or [{"method": name, "point": "", **one} for name, one in methods]


LOSSES = {"drift, nats per token": _places, "IFEval lost, share of the base's": _instructions}
"""What accuracy is drawn against, and where methods stand then."""


def chart(domains: dict[str, Comparison], path: Path) -> None:
    """A column for each domain: every point's accuracy against its drift and against what is lost of IFEval, those
    chosen filled, the fronts dashed."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(max(7, 4.2 * len(domains)), 7.6), layout="constrained")
    names = list(dict.fromkeys(name for comparison in domains.values() for name in _places(comparison)))
    panels = figure.subplots(len(LOSSES), len(domains), sharex="row", squeeze=False)
    for row, (axis, places) in zip(panels, LOSSES.items(), strict=True):
        row[0].set_ylabel("domain accuracy")
        for panel, (domain, comparison) in zip(row, domains.items(), strict=True):
            panel.set(title=domain, xlabel=axis, ylim=(0, 1.04))
            _draw(panel, places(comparison), comparison["chosen"], names)
    handles = [panels[0][0].plot([], [], _mark(i), label=method_label(name))[0] for i, name in enumerate(names)]
    figure.legend(handles=handles, loc="outside lower center", ncols=4)
    figure.savefig(path, dpi=110)


def _draw(panel: Any, places: dict[str, dict[str, ParetoPoint]], chosen: dict[str, str], names: list[str]) -> None:
    every = {}
    for name, points in places.items():
        for point, place in points.items():
            filled = chosen.get(name, point) == point
            panel.plot(place.loss, place.gain, _mark(names.index(name)), fillstyle="full" if filled else "none")
            every[f"{name}/{point}"] = place
    front = [every[key] for key in pareto_front(every)]
    panel.plot([place.loss for place in front], [place.gain for place in front], "--", color="gray", linewidth=1)
    panel.grid(alpha=0.3)


def _mark(number: int) -> str:
    """A method's color and form; ten colors are not enough for all."""
    return f"C{number % 10}{'os^'[number // 10]}"


def _read(runs: list[Path]) -> Comparison:
    """The first comparison, with the methods of the others that it lacks."""
    files = (run / "compare.json" if run.is_dir() else run for run in runs)
    first, *others = (json.loads(file.read_text(encoding="utf-8")) for file in files)
    for run, other in zip(runs[1:], others, strict=True):
        same = ("facts.model", "facts.precision", "facts.test questions", "methods.base.scores.domain.mean")
        if first["points"] or other["points"] or any(at(first, key) != at(other, key) for key in same):
            raise SystemExit(f"{run} cannot be joined to {runs[0]}: both need one base, precision and test, no grid")
        first["methods"] |= {name: one for name, one in other["methods"].items() if name not in first["methods"]}
    return dict(first)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("runs", nargs="+", metavar="RUN")
    parser.add_argument("--chart", type=Path)
    arguments = parser.parse_args()
    domains = {}
    for joined in arguments.runs:
        run, *others = map(Path, joined.split(","))
        name = run.resolve().parent.name if run.name == "compare.json" else run.resolve().name.removesuffix(".json")
        if name in domains:
            parser.error(f"{run}: two comparisons are called {name}; rename one")
        domains[name] = _read([run, *others])
    for row in [list(COLUMNS), ["---"] + ["---:"] * (len(COLUMNS) - 1), *averages(domains)]:
        print(f"| {' | '.join(row)} |")
    print()
    methods = [set(comparison["methods"]) for comparison in domains.values()]
    if left_out := set.union(*methods) - set.intersection(*methods):
        print(f"- not averaged, since a domain lacks them: {', '.join(sorted(left_out))}")
    print("\n".join(f"- {line}" for line in aims(domains)))
    if arguments.chart:
        chart(domains, arguments.chart)


if __name__ == "__main__":
    main()
