"""Builds the tables and samples of an evaluation, for the report and the terminal.

They cover scores, alternative metrics, kinds of instructions, unanswered or unjudged questions, the judges' usage, and
sample answers side by side.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from typing import Any

from rich.table import Table as Grid
from rich.text import Text

from raft_ray.evaluate.ifeval import KINDS, Kinds
from raft_ray.evaluate.measures import TEXT_MEASURES, Measure, Shown, measures_in
from raft_ray.matching.normalise import count_words
from raft_ray.maths.stats import describe_retention
from raft_ray.report.inputs import Blocks, Record, at
from raft_ray.report.parts import Column, Example, Part, Table, TableRow
from raft_ray.report.unanswered import SEARCH, with_search
from raft_ray.report.verdict import clearly_misses_aim
from raft_ray.report.words import (
    ABSENT,
    exact_percent,
    format_measure,
    format_number,
    format_percent,
    format_result,
    in_order,
    is_counted,
    labelled,
    method_label,
)
from raft_ray.system.printable import printable

NO_ROOM = "that leave no room for an answer in the context"
UNSCORED = {
    "too_long.domain": f"Domain questions {NO_ROOM}, and count as wrong",
    "too_long.ifeval": f"IFEval prompts {NO_ROOM}, and count as not followed",
    "too_long.general": f"General prompts {NO_ROOM}, and count as no words",
    "too_long.open": f"Turns of open questions {NO_ROOM}",
    "domain.judged.unjudged": "Domain answers that no judge could score, and count as wrong",
    "open.unjudged": "Open questions that no judge could score, and count as 0",
}
"""The description of each count of unscored questions, by its path in a model's block."""
_JUDGES = ("domain.judged.judges", "open.judges")
TRUNCATED = {"domain": "Domain", "ifeval": "IFEval", "general": "General", "open": "Open"}
"""The label of each kind of question in the warning about truncated answers."""
KINDS_NOTE = (
    "IFEval's instructions that were followed strictly, and the points lost or won on the base. A kind has few of "
    "them, so a small difference may be chance; the test against the base is of whole prompts."
)
SHOWN = 5
"""Questions shown of each kind, at most."""
JUDGED = (
    "Beside a method's name: the mean of all judges' scores of all turns. Below an answer: what each judge says of it."
)


def results(methods: Blocks, main: str, notes: Mapping[str, str] | None = None, without: Collection[str] = ()) -> Table:
    """Returns the report's table of results, with a row per method and a column per measure.

    `notes` are shown below the methods' names. `without` omits measures by the last key of their path.
    """
    measures = [measure for measure in _table_measures(Shown.REPORT, methods) if measure.field not in without]
    lines = []
    methods = with_search(methods)
    for name in methods:
        cells = [_cell(measure, name, methods) for measure in measures]
        lines.append(TableRow(*labelled(name), cells, (notes or {}).get(name, ""), main=name == main))
    groups = Counter(measure.heading[0] for measure in measures)
    return Table(["Method", *(measure.heading[1] for measure in measures)], lines, list(groups.items()))


def summary_table(evaluation: Mapping[str, Any]) -> Grid:
    """Returns the terminal's table for the content of `eval.json`, with a row per measure and a column per method.

    The main method is bold, and a value that clearly misses its aim is red.
    """
    methods = with_search(evaluation["methods"])
    grid = Grid("")
    for name in methods:
        style = "bold" if name == evaluation["main"] else ""
        grid.add_column(Text(printable(method_label(name))), justify="right", style=style)
    for measure in _table_measures(Shown.TERMINAL, methods):
        cells: list[str | Text] = []
        for name, block in methods.items():
            text = "\n".join(_cell(measure, name, methods))
            cells.append(Text(text, style="red") if clearly_misses_aim(measure, block) else text)
        heading = ": ".join(measure.heading)
        if measure.aim is not None:
            heading += f"\n(aim {format_percent(measure.aim)})"
        grid.add_row(heading, *cells)
    return grid


def _table_measures(output: Shown, methods: Blocks) -> list[Measure]:
    """Returns the metrics to list in the results table of `output`, such as the terminal or the HTML report.

    An optional metric is omitted if no model in `methods` has a value for it.
    """
    return [
        measure
        for measure in measures_in(output, methods.values())
        if not measure.optional or any(measure.value(block) is not None for block in methods.values())
    ]


def _cell(measure: Measure, name: str, methods: Blocks) -> list[str]:
    """Returns the lines of the results table's cell for the model `name` and one metric.

    They give the value, its 95% interval, and how it compares with the metric's target value or the base model.
    """
    block = methods[name]
    value = measure.value(block)
    if name == SEARCH and value is None:
        return [""]
    lines = [format_result(measure, block)]
    # The base keeps all of its own facts by definition, so that value has no interval.
    if value is None or (name == "base" and measure.aim is not None):
        return lines
    part = measure.part(block)
    if measure.interval and not is_counted(measure, block):
        lines.append(" to ".join(format_measure(measure, end, brief=True) for end in measure.interval(value, part)))
    if clearly_misses_aim(measure, block):
        lines.append("clear loss")
    if measure.relative and name != "base":
        base = measure.value(methods.get("base"))
        if part.get("retention") is not None:
            lines.append(f"{describe_retention(part)} of base")
        elif base is not None:
            lines.append(f"{value / base:.0%} of base" if base else "base 0")
    return lines


def chosen_weights(methods: Blocks) -> list[str]:
    """Returns a sentence for each model whose weights are not those of the last planned step."""
    return [
        f"{method_label(name)} has the weights of step {m['weights_of']}: {m['why']}."
        for name, m in methods.items()
        if m.get("weights_of") is not None
    ]


def unscored(methods: Blocks) -> list[str]:
    """Returns warnings about failed evaluations, mixed scorer versions, and unanswered, unjudged or truncated items."""
    told = [
        f"{method_label(name)} could not be evaluated: {m['failed']}." for name, m in methods.items() if "failed" in m
    ]
    if len({block.get("scorer") for block in methods.values() if "failed" not in block}) > 1:
        anew = "remove eval.json and go on with --resume to score all alike"
        told.append(f"These models were scored by different versions of raft-ray or vLLM; {anew}.")
    shots = dict.fromkeys(shots for block in methods.values() for shots in block.get("mmlu") or {})
    cut = {f"mmlu.{n}.shortened": f"MMLU prompts ({n}) that were cut from the left to fit the context" for n in shots}
    for part in ("tasks", "task_values"):
        for task in dict.fromkeys(task for block in methods.values() for task in block.get(part) or {}):
            cut[f"{part}.{task}.shortened"] = f"Prompts of {task} that were cut from the left to fit model.context"
    for key, text in {**UNSCORED, **cut}.items():
        counts = {name: count for name, block in methods.items() if (count := at(block, key)) is not None}
        if any(counts.values()):
            listed = ", ".join(f"{method_label(name)} {count:,}" for name, count in counts.items() if count)
            # Questions that are too long are so for all models.
            same = len(counts) > 1 == len(set(counts.values()))
            told.append(f"{text}: {f'{next(iter(counts.values())):,} for each model' if same else listed}.")
    judges = [at(block, key) or {} for block in methods.values() for key in _JUDGES]
    if lost := sum(one["failures"].get("failed", 0) for found in judges for one in found.values()):
        again = "remove eval.json and go on with --resume to ask for them again"
        told.append(f"Requests to judges that got no answer: {lost:,}; {again}.")
    for kind, called in TRUNCATED.items():
        shares = {name: share for name, block in methods.items() if (share := at(block, f"truncated.{kind}"))}
        if listed := ", ".join(f"{method_label(name)} {format_percent(share)}" for name, share in shares.items()):
            limit = f"eval.{kind}_max_new_tokens or the context"
            told.append(f"{called} answers that {limit} cut off, and that count as they are: {listed}.")
    return told


def details(methods: Blocks) -> list[Part]:
    """Returns the report's warnings about incomplete evaluations, followed by its supplementary tables.

    The tables, where there is data, show accuracy by grading metric, scores by question category, and the usage of the
    LLM judges. `methods` maps each model's name to its scores in `eval.json`.
    """
    parts: list[Part] = [("quiet", text) for text in unscored(methods)]
    measures = {
        name: {measure: found["accuracy"] for measure, found in (at(block, "domain.metrics") or {}).items()}
        for name, block in methods.items()
    }
    categories = {name: at(block, "open.by_category") or {} for name, block in methods.items()}
    for heading, shares in (("Domain accuracy by", measures), ("Open questions on", categories)):
        if keys := list(dict.fromkeys(key for found in shares.values() for key in found)):
            lines = [
                TableRow(*labelled(name), [exact_percent(found.get(key)) for key in keys])
                for name, found in shares.items()
            ]
            parts.append(("table", Table([heading, *keys], lines)))
    work: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for block in methods.values():
        for key in _JUDGES:
            for judge, one in (at(block, key) or {}).items():
                failed = sum(one["failures"].values())
                work[judge].update(one["usage"] | {"answered": one["answered"], "failed": failed})
    if work:
        columns = ["Judge", "Answers judged", "Failures", "Tokens read", "Tokens written", "Cost"]
        lines = []
        for judge, done in work.items():
            counts = [f"{done[key]:,}" for key in ("answered", "failed", "input_tokens", "output_tokens")]
            lines.append(TableRow(judge, "", [*counts, format_number(done["cost"]) if done["cost"] else ABSENT]))
        parts.append(("table", Table(columns, lines)))
    return parts


def kinds_table(methods: Mapping[str, Kinds | None]) -> list[Part]:
    """Returns a report table of how often each method follows each kind of IFEval instruction.

    The table is wrapped in a list of page elements, which is empty if no method has such counts.
    """
    counted = {name: kinds for name, kinds in methods.items() if kinds}
    found = {kind for kinds in counted.values() for kind in kinds}
    lines = []
    for kind in [*(kind for kind in KINDS if kind in found), *sorted(found - KINDS.keys())]:
        base, cells = counted.get("base", {}).get(kind), []
        for name, kinds in counted.items():
            cells.append([ABSENT])
            if one := kinds.get(kind):
                gained = f", {round(100 * (one['share'] - base['share'])):+d} points" if base and name != "base" else ""
                cells[-1] = [format_percent(one["share"], 0), f"{one['followed']:,.0f} of {one['n']:,.0f}{gained}"]
        lines.append(TableRow(KINDS.get(kind, kind), "", cells))
    return [("table", Table(["Kind", *map(method_label, counted)], lines)), ("quiet", KINDS_NOTE)] if lines else []


def answers(main: str, methods: dict[str, Record], part: str, limit: int = SHOWN) -> list[Part]:
    """Returns the first `limit` sample questions with every method's answer, or no parts without samples.

    The questions are the main method's, or else come from the first method with samples. `methods` holds the blocks of
    `eval.json`, and `part` is `answers`, `general_answers` or `open_answers`.
    """
    samples = {name: found for name in in_order(methods) if (found := _by_question(methods[name].get(part) or []))}
    if not samples:
        return []
    shown = []
    for place, one in list(samples.get(main, next(iter(samples.values()))).items())[:limit]:
        names = {"gold": "Gold answer", "reference": "Reference"}
        gold = [(names[key], turn[key]) for turn in _turns(one) for key in names if turn.get(key)]
        shown.append(Example(place[0], [_column(name, found.get(place)) for name, found in samples.items()], gold))
    return [*([("quiet", JUDGED)] if part == "open_answers" else []), ("samples", shown)]


def _turns(sample: Record) -> list[Record]:
    """Returns the prompt-and-answer turns of an example in `eval.json`. An example without `turns` is one turn."""
    return sample.get("turns", [sample])


def _by_question(samples: list[Record]) -> dict[tuple[str, int], Record]:
    """Indexes samples by question and occurrence, since two chats may end with the same message."""
    seen: Counter[str] = Counter()
    found = {}
    for sample in samples:
        question = "\n\n".join(str(turn["prompt"]) for turn in _turns(sample))
        found[question, seen[question]] = sample
        seen[question] += 1
    return found


def _column(name: str, sample: Record | None) -> Column:
    """Returns a column with one method's answer and its grade, judges' comments or length."""
    texts: list[tuple[str | None, list[str]]] = []
    if sample is None:
        return Column(*labelled(name), texts)
    for turn in _turns(sample):
        said = []
        for judge, found in turn.get("judges", {}).items():
            score = "no grade" if found["score"] is None else format_percent(found["score"])
            said.append(f"{judge}, {score}" + (f": {found['reason']}" if found["reason"] else ""))
        texts.append((turn.get("answer"), said))
    if "turns" in sample:
        return Column(*labelled(name), texts, format_percent(sample["score"]))
    if sample.get("declined"):
        return Column(*labelled(name), texts, "declined")
    for measure in TEXT_MEASURES:
        if (value := at(sample, f"text.{measure.name}")) is not None:
            return Column(*labelled(name), texts, f"{measure.label} {format_percent(value)}")
    if "correct" in sample:
        return Column(*labelled(name), texts, *(("✓ right", "s-good") if sample["correct"] else ("✗ wrong", "s-bad")))
    count = count_words(sample.get("answer") or "")
    return Column(*labelled(name), texts, "1 word" if count == 1 else f"{count} words")
