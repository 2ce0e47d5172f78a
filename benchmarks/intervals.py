"""A chart of every training behind a table of means: its scores with their intervals, and IFEval by kind.

    python benchmarks/intervals.py OUT.png web=web0.json,web1.json bank=bank.json --rows sft raft "front=the recipe"

Each file is the `compare.json` of one seed. Where two files of a domain have the same seed and row, the first counts.
"""

import argparse
import json
from pathlib import Path
from textwrap import fill
from typing import Any

from matplotlib.figure import Figure
from matplotlib.ticker import PercentFormatter

from raft_ray.evaluate.ifeval import KINDS, merge_tallies
from raft_ray.report.inputs import at
from raft_ray.report.words import method_label

Trainings = dict[str, list[dict[str, Any]]]
"""By row, its part of each file, in the order of their seeds."""

PANELS = {
    "domain accuracy": ("scores.domain.mean", "scores.domain.low", "scores.domain.high"),
    "IFEval, of the base's": ("scores.ifeval.retention", "scores.ifeval.retention_low", "scores.ifeval.retention_high"),
    "words, of the base's": ("words_kept",),
    "drift, nats per token": ("drift.mean",),
    "seconds of the steps": ("seconds.mean",),
}
"""The keys of a value, and of its interval's ends. The first three are shares."""


def read_trainings(files: list[str]) -> Trainings:
    found: dict[str, dict[str, Any]] = {}
    for file in files:
        comparison = json.loads(Path(file).read_text(encoding="utf-8"))
        seed = comparison["facts"].get("seeds", "")
        if not seed.isdigit():
            raise SystemExit(f"{file}: is not of one seed, and its means would be drawn as one; compare each by itself")
        before = at(comparison, "methods.base.words.mean")
        for row, result in comparison["methods"].items():
            result["words_kept"] = result["words"]["mean"] / before if before and result["words"] else None
            found.setdefault(row, {}).setdefault(seed, result)
    return {row: [seeds[seed] for seed in sorted(seeds)] for row, seeds in found.items()}


def chart(domains: dict[str, Trainings], rows: dict[str, str]) -> Figure:
    """`rows`: what each is called."""
    lines = [(domain, row) for domain in domains for row in rows]
    heights = [0.9 + 0.3 * len(lines), 1.1 + 0.25 * len(rows)]
    figure = Figure(figsize=(11, sum(heights)), layout="constrained")
    above, below = figure.subfigures(2, height_ratios=heights, squeeze=False).flat
    above.suptitle("A point per seed, with the 95% interval over questions", fontsize="medium")
    panels = above.subplots(1, len(PANELS), sharey=True, gridspec_kw={"wspace": 0.06})
    for panel, (title, keys) in zip(panels, PANELS.items(), strict=True):
        for line, (domain, row) in enumerate(lines):
            results, colour = domains[domain][row], f"C{list(rows).index(row) % 10}"
            for number, result in enumerate(results):
                value, *ends = (at(result, key) for key in keys)
                height = line - 0.5 + (number + 1) / (len(results) + 1)
                panel.plot([value], [height], "o", color=colour, markersize=4)
                panel.plot(ends, [height] * len(ends), color=colour, linewidth=1)
        for line in range(len(rows), len(lines), len(rows)):
            panel.axhline(line - 0.5, color="gray", linewidth=0.5)
        panel.set(xlabel=title, xlim=(0, None), ylim=(len(lines) - 0.5, -0.5))
        panel.grid(axis="x", alpha=0.3)
    for panel in panels[:3]:
        panel.xaxis.set_major_formatter(PercentFormatter(1))
    panels[0].set_yticks(range(len(lines)), [f"{domain}: " * (len(domains) > 1) + rows[row] for domain, row in lines])
    _kinds(below.subplots(), domains, {"base": "base", **rows})
    return figure


def _kinds(panel: Any, domains: dict[str, Trainings], rows: dict[str, str]) -> None:
    pooled = [merge_tallies([one["ifeval_kinds"] for found in domains.values() for one in found[row]]) for row in rows]
    kinds = sorted(pooled[0], key=lambda kind: -pooled[0][kind]["share"])
    shares = [[counts[kind]["share"] for kind in kinds] for counts in pooled]
    gains = [[own - base for own, base in zip(line, shares[0], strict=True)] for line in shares]
    panel.imshow(gains, cmap="RdBu", vmin=-1, vmax=1, aspect="auto")
    for y, line in enumerate(shares):
        for x, share in enumerate(line):
            panel.text(x, y, f"{share:.0%}", ha="center", va="center")
    panel.set_xticks(range(len(kinds)), [fill(KINDS[kind], 11) for kind in kinds])
    panel.set_yticks(range(len(rows)), rows.values())
    panel.set_title("IFEval's instructions followed, all trainings pooled; red is below the base", fontsize="medium")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("out", type=Path)
    parser.add_argument("domains", nargs="+", metavar="DOMAIN=FILE,FILE")
    parser.add_argument("--rows", nargs="+", required=True, metavar="ROW[=LABEL]")
    arguments = parser.parse_args()
    named = (each.rpartition("=") for each in arguments.domains)
    domains = {name or files: read_trainings(files.split(",")) for name, _, files in named}
    rows = {row: label or method_label(row) for row, _, label in (each.partition("=") for each in arguments.rows)}
    for name, found in domains.items():
        for row in ("base", *rows):
            if not all(one.get("ifeval_kinds") for one in found.get(row, [{}])):
                parser.error(f"{name}: lacks the row {row}, or its IFEval")
    chart(domains, rows).savefig(arguments.out, dpi=110)


if __name__ == "__main__":
    main()
