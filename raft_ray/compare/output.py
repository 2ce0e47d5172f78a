"""A comparison as files: `compare.json`, `.csv`, `.md` and one self-contained page, `.html`.

Every number carries its interval where it has one.
"""

import csv
import io
import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from raft_ray.compare.findings import findings
from raft_ray.evaluate.comparison import BASE, ungraded_measures
from raft_ray.evaluate.measures import is_domain_score
from raft_ray.maths.stats import describe_retention
from raft_ray.report import write_page
from raft_ray.report.changed_facts import changed_facts
from raft_ray.report.details import answers, chosen_weights, details, kinds_table, unscored
from raft_ray.report.figures import distance_figure, evaluation_figures, tradeoff_figures, training_figures
from raft_ray.report.inputs import Blocks, Run, at
from raft_ray.report.parts import Part, Section, Table, TableRow, drawn
from raft_ray.report.verdict import Claim, Verdict, headline_tone, is_clear_loss, score_label
from raft_ray.report.words import format_measure, format_number, format_percent, labelled, method_label
from raft_ray.storage.files import write_whole
from raft_ray.system.printable import printable

SCORES = (
    "Brackets give 95% intervals over questions and seeds, also for the ratio to the base. For drift and the columns "
    "after it they give the range of the seeds. Front: no other method is at least as accurate with no more drift."
)
FIRST_SEED = "These answers come from each method's first seed."
POINTS = (
    "What each method reached at every value of compare.grid, on the same questions as above. Chosen: best on the "
    "validation questions."
)


def write_comparison(
    run: Run,
    comparison: dict[str, Any],
    failed: dict[str, str],
    facts: dict[str, str],
    evaluated: Blocks,
) -> Path:
    """Writes `compare.json`, `.csv`, `.md` and `.html` into the run folder, and returns the path of the HTML page.

    `run` holds the metrics and evaluation of one training per method, for curves and samples. `failed` maps failed
    trainings to reasons. `facts` are the header's entries (model, data, steps), in order. `evaluated` holds every
    model's block of `eval.json`.
    """
    lines, chosen = findings(comparison, failed), chosen_weights(evaluated)
    content = {"facts": facts, "verdict": lines, "failed": failed, **comparison}
    texts = {
        "json": json.dumps(content, indent=1, ensure_ascii=False, allow_nan=False),
        "csv": _csv(comparison),
        "md": _markdown(comparison, [*lines, *chosen, *unscored(evaluated)], facts),
    }
    for kind, text in texts.items():
        write_whole(run.folder / f"compare.{kind}", text, errors="replace")
    points = points_table(comparison)
    samples = answers(run.main, run.evaluation, "open_answers")
    changed = changed_facts(run.main, run.evaluation)
    verdict = Verdict(lines[0], [Claim(line) for line in lines[1:]], headline_tone(comparison))
    sections: list[Section] = [
        ("Verdict", [("verdict", verdict)]),
        ("Scores", [("table", table(comparison)), ("quiet", SCORES)]),
        ("Facts that changed", [("quiet", FIRST_SEED), *changed] if changed else []),
        ("What was gained, what it cost", drawn(*tradeoff_figures(_all_points(comparison)))),
        ("What was lost, by kind of instruction", _kinds(comparison)),
        ("All points", [("quiet", POINTS), ("table", points)] if points.lines else []),
        ("How they got there", drawn(*training_figures(run), distance_figure(run.evaluation))),
        ("Gained and lost while they trained", drawn(*evaluation_figures(run))),
        ("Every model, on all questions", [*details(evaluated), *(("quiet", text) for text in chosen)]),
        ("Answers to open questions", [("quiet", FIRST_SEED), *samples] if samples else []),
    ]
    return write_page(run.folder / "compare.html", "Comparison of methods", facts, sections)


def _all_points(comparison: dict[str, Any]) -> list[tuple[str, str, dict[str, Any], str]]:
    """Returns (method, grid point, scores, label) for every result in `compare.json`.

    A grid point is one combination of the hyperparameters that a comparison tries. The point selected for each method
    comes first. The remaining points follow with an empty label.
    """
    chosen, methods, points = (comparison[key] for key in ("chosen", "methods", "points"))
    found = [(name, chosen.get(name, ""), result, method_label(name)) for name, result in methods.items()]
    return found + [(one["method"], one["point"], one, "") for one in points if not one["chosen"]]


def table(comparison: dict[str, Any]) -> Table:
    """Returns a comparison's table of scores, with one line per method at its selected hyperparameters."""
    lines = []
    for name, result in comparison["methods"].items():
        scores = [_score_cell(score, found, name) for score, found in result["scores"].items()]
        numbers = _ungraded_cells(result)
        cells = [str(result["seeds"]), *scores, *numbers, "yes" * (name in comparison["front"])]
        lines.append(TableRow(*labelled(name), cells, comparison["chosen"].get(name, "")))
    return Table(["Method", "Seeds", *_measured(comparison["methods"].values()), "Front"], lines)


def points_table(comparison: dict[str, Any]) -> Table:
    """Returns a table of scores with a line per method and hyperparameter setting. It is empty without a grid."""
    lines = []
    for point in comparison["points"]:
        cells = [point["point"] or "-", str(point["seeds"])]
        cells += [_number_cell(found, format_percent) for found in point["scores"].values()]
        cells += [*_ungraded_cells(point), "yes" * point["chosen"], "yes" * point["front"]]
        lines.append(TableRow(*labelled(point["method"]), cells))
    return Table(["Method", "Point", "Seeds", *_measured(comparison["points"]), "Chosen", "Front"], lines)


def _kinds(comparison: dict[str, Any]) -> list[Part]:
    return kinds_table({name: result["ifeval_kinds"] for name, result in comparison["methods"].items()})


def _measured(results: Any) -> list[str]:
    """Returns the column headings of the measures. All results have the same scores in the same order."""
    scores: dict[str, Any] = next((result["scores"] for result in results), {})
    # A name such as chrF keeps its spelling.
    labels = (
        label[0].upper() + label[1:] if label.split()[0].islower() else label for label in map(score_label, scores)
    )
    return [*labels, *(measure.title for measure in ungraded_measures())]


def _ungraded_cells(result: dict[str, Any]) -> list[str]:
    return [_number_cell(result.get(measure.key), partial(format_measure, measure)) for measure in ungraded_measures()]


def _score_cell(score: str, found: dict[str, Any] | None, name: str) -> list[str]:
    """Returns the lines of a comparison table's cell: a method's mean score and, where it applies, a note.

    The note gives the gain over the base model, the share of the base's score that is kept, or the target value.
    """
    text = _number_cell(found, format_percent)
    if found and found.get("aim"):
        if name == BASE:  # The base keeps all of its own facts by definition, so that value has no interval.
            return [format_percent(found["mean"])]
        aim = f"aim {format_percent(found['aim']['share'])}"
        return [text, f"clear loss, {aim}" if is_clear_loss(found) else aim]
    if found is None or name == BASE or found["base"] is None:
        return [text]
    if is_domain_score(score):  # gained rather than kept
        return [text, f"{100 * (found['mean'] - found['base']):+.0f} points"]
    return [text, "base 0" if found["retention"] is None else f"{describe_retention(found)} of base"]


def _number_cell(number: dict[str, Any] | None, form: Callable[[float], str] = format_number) -> str:
    if number is None:
        return "-"
    text = form(number["mean"])
    return text if number["low"] is None else f"{text} [{form(number['low'])}, {form(number['high'])}]"


def _csv(comparison: dict[str, Any]) -> str:
    """Returns the text of `compare.csv`, whose columns are the same whatever was measured.

    It has a line per method and metric, and then a line per hyperparameter setting and metric.
    """
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    kept = ["retention", "retention_low", "retention_high"]
    tests = {"on_base": BASE, "against": comparison["reference"]}
    tested = [f"{what}_to_{rival}" for rival in tests.values() for what in ("difference", "p")]
    writer.writerow(["method", "point", "seeds", "measure", "mean", "low", "high", *kept, *tested])
    for name, point, result, _ in _all_points(comparison):
        ungraded = {one.key: result.get(one.key) for one in ungraded_measures()}
        for measure, value in {**result["scores"], **ungraded}.items():
            if value is not None:
                numbers = [value["mean"], value["low"], value["high"], *map(value.get, kept)]
                numbers += [at(value, f"{test}.{what}") for test in tests for what in ("difference.mean", "p")]
                writer.writerow([_cell(name), _cell(point), result["seeds"], _cell(measure), *numbers])
    return text.getvalue()


def _cell(text: str) -> str:
    """Escapes a text so that spreadsheets do not read it as a formula."""
    text = printable(text)
    return f"'{text}" if text.startswith(("=", "+", "-", "@", "\t")) else text


def _markdown(comparison: dict[str, Any], lines: list[str], facts: dict[str, str]) -> str:
    parts = [
        "# Comparison",
        "\n".join(f"- {name}: {_escaped(value)}" for name, value in facts.items()),
        "\n".join(f"- {_escaped(line)}" for line in lines),
        _grid(table(comparison)),
    ]
    if comparison["points"]:
        parts += ["## All points", _grid(points_table(comparison))]
    if kinds := _kinds(comparison):
        parts += ["## What was lost, by kind of instruction", _grid(kinds[0][1])]
    return "\n\n".join(parts) + "\n"


def _grid(table: Table) -> str:
    """A table in Markdown, notes in brackets."""
    cells = [[[line.name, line.note], *line.cells] for line in table.lines]
    texts = [
        [one if isinstance(one, str) else " ".join([one[0], *(f"({note})" for note in one[1:] if note)]) for one in row]
        for row in cells
    ]
    rows = [table.columns, ["---"] * len(table.columns), *texts]
    return "\n".join(f"| {' | '.join(map(_escaped, row))} |" for row in rows)


def _escaped(text: str) -> str:
    return " ".join(text.replace("|", r"\|").split())
