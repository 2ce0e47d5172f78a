"""Builds the sections of the run's report.

A section whose files are missing says so in one line. The sections on changed facts, open questions, kinds of
instructions and evaluations during training are omitted instead, since not every run has them.
"""

from pathlib import Path
from typing import Any

from raft_ray.config.streams import Divergence
from raft_ray.config.training_plan import is_url
from raft_ray.documents.store import SUMMARY as DOCUMENTS
from raft_ray.evaluate.comparison import measured
from raft_ray.evaluate.measures import Direction, Measure, Shown, explanations, measures_in
from raft_ray.report.advice import advise
from raft_ray.report.changed_facts import changed_facts
from raft_ray.report.details import answers, chosen_weights, details, kinds_table, results
from raft_ray.report.document_section import documents_section
from raft_ray.report.earlier_answers import lost_answers
from raft_ray.report.figures import (
    diagnostic_figures,
    distance_figure,
    evaluation_figures,
    tradeoff_figures,
    training_figures,
)
from raft_ray.report.inputs import ASIDE, Blocks, Run, at
from raft_ray.report.learned import unlearned_rows
from raft_ray.report.parts import Bar, Figure, Part, Section, drawn, empty_section
from raft_ray.report.refine_page import refinement
from raft_ray.report.timing import time_parts, timeline
from raft_ray.report.unanswered import SEARCH, unanswerable_questions, with_search
from raft_ray.report.verdict import run_verdict
from raft_ray.report.words import format_percent, format_result, labelled, last_part, method_label
from raft_ray.report.written_samples import written_samples
from raft_ray.storage.files import ROWS_FOLDER

GENERAL_EXAMPLES = 3
QUESTION_SOURCES = {
    "held_out": "held-out rows",
    "reworded": "training rows in new wordings",
    "trained": "training rows as written",
}
NOT_EVALUATED = "this run has no eval.json. `raft-ray eval RUN` measures its model and writes RUN-eval/eval.json."


def title(run: Run) -> str:
    """Returns the page's title, such as `RAFT: model on data`. It falls back to the folder's name."""
    model, data = _given(run) or run.setting("model.path"), run.setting("data.train")
    if model is None or data is None:
        return f"{method_label(run.main)}: {run.folder.resolve().name}"
    rows = "rows from Python" if Path(str(data)).parent.name == ROWS_FOLDER else last_part(data)
    if (run.folder / DOCUMENTS).exists():
        rows = "documents"
    return f"{method_label(run.main)}: {last_part(model)} on {rows}"


def _given(run: Run) -> str | None:
    """Returns the path or name of the model that the user passed to `raft-ray eval`, or None if there was none."""
    return at(run.evaluation, "model.model")


def sections(run: Run) -> list[Section]:
    """Returns the sections of `report.html` in page order. A section that is to be omitted has no content."""
    evaluation = run.evaluation

    def absent(missing: str) -> list[Part]:
        return empty_section(missing if evaluation else NOT_EVALUATED)

    unmeasured = absent("domain accuracy was not measured. `raft-ray eval RUN data.test=FILE` measures it.")
    no_answers = absent("the evaluation kept no answers (eval.samples).")
    no_general = absent("the evaluation kept no general answers.")
    no_distance = absent("the evaluation did not measure weight distance.")
    opened = answers(run.main, evaluation, "open_answers")
    if not opened and any(m.get("open") for m in evaluation.values()):
        opened = no_answers
    points = [(name, "", measured([method]), method_label(name)) for name, method in evaluation.items()]
    return [
        ("Verdict", _verdict(run)),
        ("Results", _results(run) if evaluation else absent("")),
        ("Documents", documents_section(run)),
        ("Rows that were not learned", unlearned_rows(run.main, evaluation)),
        ("Unanswerable questions", unanswerable_questions(run.main, evaluation)),
        ("Earlier rows", lost_answers(run.main, evaluation)),
        ("Facts that changed", changed_facts(run.main, evaluation)),
        ("What was gained, what it cost", drawn(*tradeoff_figures(points)) or unmeasured),
        (
            "What was lost, by kind of instruction",
            kinds_table({n: at(m, "ifeval.kinds") for n, m in evaluation.items()}),
        ),
        ("Training", _training(run)),
        ("Gained and lost while it trained", _validation(run)),
        ("Stage 1: refined answers", refinement(run.refined)),
        ("What a model wrote for training", written_samples(run.folder)),
        ("Time", time_parts(run)),
        ("Processes that ran out of memory", [("advice", f"{line}.") for line in run.memory_kills]),
        ("Who worked when", timeline(run)),
        ("Weight distance", drawn(distance_figure(evaluation)) or no_distance),
        ("Answers to domain questions", answers(run.main, evaluation, "answers") or no_answers),
        ("Answers to open questions", opened),
        (
            "Answers to general questions",
            answers(run.main, evaluation, "general_answers", GENERAL_EXAMPLES) or no_general,
        ),
    ]


def facts(run: Run) -> dict[str, Any]:
    """Returns the entries of the page's header: the model, the data and the main settings."""
    rows, set_to = run.metrics.get(run.main, []), run.setting
    trained = run.refined.rows if run.refined is not None else run.trace.rows if run.trace else None
    given = _given(run)
    found = {
        "Model": given or set_to("model.path"),
        "Base": set_to("model.path") if given and "base" in run.evaluation else None,
        "Adapter on the base": set_to("model.adapter"),
        "Precision": set_to("model.dtype"),
        "Domain data": set_to("data.train"),
        "Teaches": None if set_to("data.teaches") == "auto" else set_to("data.teaches"),
        "Test questions": QUESTION_SOURCES.get(
            at(run.evaluation.get(run.main), "questions.source"), set_to("data.test")
        ),
        "Rows": f"{trained:,}" if trained else None,
        "Steps": f"{len(rows):,}" if rows else None,
        "Batch": set_to("learner.global_batch_size") if rows else None,
        "Learning rate": set_to("learner.lr") if rows else None,
        "Seed": set_to("run.seed"),
        "Filter τ": set_to("refine.tau") if run.refined else None,
    }
    if rows and (rank := set_to("learner.lora.rank")):
        base = set_to("learner.lora.base")
        found["LoRA"] = f"rank {rank}" + (f", base in {base}" if base in ("4bit", "8bit") else "")
    if rows and set_to("distill.loss") != "ce":
        found["Loss"] = set_to("distill.loss")
    if any(row.get("teacher_mass") is not None for row in rows):
        found["Teacher"] = set_to("teacher.path")
    if run.reference:
        found["Teacher follows the reference"] = run.reference.describe()
    if run.config and any(row.get("kl_loss") is not None for row in rows):
        found["Distillation"] = _distillation(run)
        found["Staleness, at most"] = set_to("sync.max_staleness")
    if run.config and any(row.get(key) is not None for row in rows for key in ("rehearsal_kl", "rehearsal_ce")):
        every = run.setting("distill.rehearsal.every") or 1
        prompts = set_to("distill.rehearsal.rows")
        per_step = f"{prompts} prompt{'' if prompts == 1 else 's'} per {'step' if every == 1 else f'{every} steps'}"
        found["Rehearsal"] = f"{per_step}, w = {set_to('distill.rehearsal.weight')}"
    return found | {"Last written": run.written}


def _distillation(run: Run) -> str:
    """Describes the KL that was trained. A server may lower K, and prompts without answers fix λ."""
    weights = {row.get("lambda") for row in run.metrics[run.main]}
    balance, fixed = run.setting("distill.balance"), run.setting("distill.fixed_lambda")
    weight = f"λ by {'moving averages' if balance == 'ema' else balance}"
    if balance == "fixed" or weights == {fixed}:
        weight = f"λ = {fixed}"
    divergence = run.setting("distill.divergence") or Divergence.forward
    if divergence == Divergence.sampled:
        return f"{weight}, divergence: {divergence}"
    top_k = f"K {'≤' if is_url(run.setting('teacher.path')) else '='} {run.setting('distill.top_k')}"
    parts = [f"T = {run.setting('distill.temperature')}", top_k, weight]
    parts += [f"divergence: {divergence}"] * (divergence != Divergence.forward)
    parts += ["with a bucket for the tail"] * bool(run.setting("distill.tail_bucket"))
    return ", ".join(parts)


def _verdict(run: Run) -> list[Part]:
    """Returns the report's opening section: its conclusion, advice, and bar charts of the main scores."""
    if not (methods := run.evaluation):
        return [("absent", f"No verdict: {NOT_EVALUATED}")]
    figures = [_bars(measure, with_search(methods)) for measure in measures_in(Shown.VERDICT, methods.values())]
    parts: list[Part] = [("verdict", run_verdict(run))]
    if causes := advise(run):
        parts += [("heading", "What to try"), *(("advice", cause) for cause in causes)]
    return [*parts, *drawn(*figures)]


def _bars(measure: Measure, methods: Blocks) -> Figure | None:
    """Returns a figure with one bar per model, or None if no model has the measure."""
    values = {name: value for name, block in methods.items() if (value := measure.value(block)) is not None}
    if not values:
        return None
    base = values.get("base") if measure.direction is Direction.LEVEL else None
    note = "share of the base's" if base else measure.direction.value
    if measure.aim is not None:
        note += f"; the aim is {format_percent(measure.aim)}"
    largest = max(values.values()) or 1.0
    bars = []
    for name, value in values.items():
        text = format_percent(value / base) if base else format_result(measure, methods[name], brief=True)
        bars.append(Bar(*labelled(name), text, max(0.0, value) / largest))
    return Figure(measure.title, note, bars=bars)


def _results(run: Run) -> list[Part]:
    methods = run.evaluation
    counted = dict.fromkeys(
        measure.sample.format(**part)
        for measure in measures_in(Shown.REPORT, methods.values())
        for block in methods.values()
        if measure.sample and (part := measure.part(block))
    )
    note = "Below a score are its 95% interval and its share of the base's. IFEval's share has an interval too. "
    note += f"Measured on {'; '.join(counted)}. Weight distance is relative to the base (l2), rounding included."
    note = " ".join([*explanations(methods.values()), note])
    table = results(methods, run.main, {name: _trained(run, name) for name in methods} | {SEARCH: "the nearest row"})
    return [("table", table), ("quiet", note.replace(", 1 answers each", "")), *details(methods)]


def _trained(run: Run, name: str) -> str:
    """Returns the note below a method's name, such as `60 steps, peak lr 0.0002`."""
    rows = run.metrics.get(name)
    if not rows:
        return "untouched" if name == "base" else ""
    chosen = at(run.evaluation.get(name), "weights_of")
    taken = f", weights of step {chosen}" if chosen is not None else ""
    rates = [row["lr"] for row in rows if row.get("lr")]
    return f"{len(rows):,} steps{taken}" + (f", peak lr {max(rates):.3g}" if rates else "")


def _training(run: Run) -> list[Part]:
    """Returns the training curves, the counts of skipped rows, and a summary of the main method's `trace.jsonl`."""
    if not run.metrics:
        return empty_section("this run has no metrics.jsonl, so nothing was trained yet.")
    notes = []
    steps = (row for rows in run.metrics.values() for row in rows)
    if all(row.get(key) is None for row in steps for key in ("kl_loss", "rehearsal_kl")):
        notes.append("No method of this run uses distillation, so there are no curves of KL, λ and teacher.")
    for name, counts in run.aside.items():
        told = "; ".join(f"{count:,} {ASIDE[file]} ({file})" for file, count in counts.items())
        notes.append(f"Rows of {method_label(name)}: {told}.")
    if trace := run.trace:
        twice = (
            f"{trace.repeats:,} of them a second time in the same epoch" if trace.repeats else "none twice in an epoch"
        )
        text = f"trace.jsonl: {trace.samples:,} samples of {trace.rows:,} rows were trained on, {twice}"
        if trace.oldest is not None:
            limit = run.setting("sync.max_staleness")
            text += f"; none was more than {trace.oldest} version{'' if trace.oldest == 1 else 's'} old"
            text += f" (limit {limit})" if limit is not None else ""
        notes.append(f"{text}.")
    return [*drawn(*training_figures(run), *diagnostic_figures(run)), *(("quiet", note) for note in notes)]


def _validation(run: Run) -> list[Part]:
    """Returns the curves of the evaluations during training, and says which step's weights were exported."""
    notes: list[Part] = [("quiet", text) for text in chosen_weights(run.trained | run.evaluation)]
    return drawn(*evaluation_figures(run)) + notes if run.evaluations else []
