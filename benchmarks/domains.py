"""What several comparisons say together: each method's averages over their domains, and a chart of every point.

    python benchmarks/domains.py RUN [RUN ...] [--chart OUT.png]

A RUN is the folder of a `raft-ray compare`, or its `compare.json`; `A,B` joins the methods of two on one domain.
Methods stand at the point chosen for them on validation questions. Ratios to SFT and to the base are those of the
means: a mean of ratios is ruled by a domain in which SFT has next to nothing right. Differences have the interval that
the domains' own make together, which is too narrow where two RUNs are seeds of one domain. Only methods that every
domain has are averaged; the others are named.
"""

import argparse
import json
from collections.abc import Mapping, Sequence
from math import hypot
from pathlib import Path
from statistics import mean
from typing import Any

from raft_ray.evaluate.points import ParetoPoint, gain_at_loss, pareto_front, points_by_method
from raft_ray.maths.stats import Estimate
from raft_ray.report.inputs import at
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


def chart(
    domains: dict[str, Comparison],
    path: Path,
    series: Sequence[Sequence[str]] = (),
    labels: Mapping[str, str] | None = None,
) -> None:
    """A row for each domain: every point's accuracy against its drift and against what is lost of IFEval, those chosen
    filled, the fronts dashed. Its legend has the methods by falling accuracy, as the points stand. A line joins
    the rows of each of `series`, which are one method at several settings. `labels`: what the legend calls rows."""
    from matplotlib.figure import Figure
    from matplotlib.ticker import PercentFormatter

    heights = [max(3, 0.8 + 0.24 * len(comparison["methods"])) for comparison in domains.values()]
    figure = Figure(figsize=(11, sum(heights)), layout="constrained")
    names = list(dict.fromkeys(name for comparison in domains.values() for name in comparison["methods"]))
    panels = figure.subplots(len(domains), 2, sharex="col", sharey=True, squeeze=False, height_ratios=heights)
    for (left, right), (domain, comparison) in zip(panels, domains.items(), strict=True):
        for panel, places in ((left, _places(comparison)), (right, _instructions(comparison))):
            _draw(panel, places, comparison["chosen"], names)
            for rows in series:
                line = [place for row in rows for place in places.get(row, {}).values()]
                panel.plot([one.loss for one in line], [one.gain for one in line], "k", linewidth=0.8, zorder=1)
        methods = comparison["methods"]
        accuracies = {name: at(one, "scores.domain.mean") or 0 for name, one in methods.items()}
        for name, accuracy in sorted(accuracies.items(), key=lambda item: -item[1]):
            (mark,) = right.plot([], [], _mark(names.index(name)), label=(labels or {}).get(name, method_label(name)))
            low, high = (at(methods[name], f"scores.ifeval.retention_{end}") for end in ("low", "high"))
            if None not in (low, high):
                right.hlines(accuracy, 1 - high, 1 - low, color=mark.get_color(), alpha=0.35, zorder=1)
        right.legend(loc="upper left", bbox_to_anchor=(1, 1), frameon=False)
        right.set_xlabel("IFEval lost of the base's, with 95% intervals")
        left.set(xlabel="drift, nats per token", ylabel="domain accuracy", ylim=(0, 1.04))
        left.set_title(domain, loc="left")
        for axis in (left.yaxis, right.xaxis):
            axis.set_major_formatter(PercentFormatter(1, decimals=0))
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
    panel.tick_params(labelbottom=True)


def _mark(number: int) -> str:
    """A method's color and form; ten colors are not enough for all."""
    return f"C{number % 10}{'os^'[number // 10]}"


def _read(runs: list[Path]) -> Comparison:
    """The first comparison, with the methods of the others that it lacks."""
    files = (run / "compare.json" if run.is_dir() else run for run in runs)
    first, *others = (json.loads(file.read_text(encoding="utf-8")) for file in files)
    for run, other in zip(runs[1:], others, strict=True):
        same = ["facts.model", "facts.test questions", "methods.base.scores.domain.mean"]
        # Where one does not say its precision, the base's general answers tell.
        says = [bool(at(one, "facts.precision")) for one in (first, other)]
        same.append("facts.precision" if says[0] == says[1] else "methods.base.words.mean")
        if first["points"] or other["points"] or any(at(first, key) != at(other, key) for key in same):
            raise SystemExit(f"{run} cannot be joined to {runs[0]}: both need one base, precision and test, no grid")
        first["methods"] |= {name: one for name, one in other["methods"].items() if name not in first["methods"]}
    return dict(first)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("runs", nargs="+", metavar="RUN")
    parser.add_argument("--chart", type=Path)
    parser.add_argument("--titles", nargs="+", help="of the chart's rows, one per RUN; by default their names")
    parser.add_argument("--series", nargs="+", default=[], metavar="A,B", help="rows that a line joins, in this order")
    parser.add_argument("--labels", nargs="+", default=[], metavar="ROW=LABEL", help="what the legend calls rows")
    arguments = parser.parse_args()
    if arguments.titles and not len(arguments.titles) == len(set(arguments.titles)) == len(arguments.runs):
        parser.error("--titles: name another one for each RUN")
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
    series = [rows.split(",") for rows in arguments.series]
    labels = dict(each.partition("=")[::2] for each in arguments.labels)
    for option, rows in (("--series", set().union(*series)), ("--labels", set(labels))):
        if unknown := rows.difference(*methods):
            parser.error(f"{option}: no RUN has a row {min(unknown)}")
    if arguments.chart:
        chart(dict(zip(arguments.titles or domains, domains.values(), strict=True)), arguments.chart, series, labels)


if __name__ == "__main__":
    main()
