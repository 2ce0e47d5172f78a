"""The driver of a run, whose seven stages read from top to bottom in `run`.

    write questions ──> settle ──> refine ──> synthesise ──> train ──> evaluate ──> report

The driver holds rows, settings and progress; models, trajectories, targets and weights never come here. Each stage
leaves its result in the run folder. A resumed run takes up that result instead of doing the stage again, as long as its
inputs (`raft_ray.runs.stage_inputs`) are the same.
"""

import shlex
import time
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from actors.distill.trackers import track_evaluations
from actors.distill.trial import try_model
from actors.evaluate.evaluation import measure, recorded
from actors.evaluate.new_wordings import has_wordings, with_new_wordings, with_stored_wordings
from actors.evaluate.results import check_inputs, check_same_models, described, measured_before, write_evaluation
from actors.generation.engines import shared_engines
from actors.question_stage import write_questions
from actors.refine.fallback import fetch_fallback
from actors.refine.gap_stage import measure_gap
from actors.refine.stage1 import refine_rows
from actors.run_context import running
from actors.runtime.downloads import fetch_weights
from actors.runtime.progress import Bars
from actors.runtime.terminal import console, print_lines, tell
from actors.settle import settle
from actors.stage2 import train_method, train_student
from actors.synthesis.written_texts import synthesise
from raft_ray import data
from raft_ray.checks.notes import rounded_models
from raft_ray.checks.preflight import Prepared, resumes_refined
from raft_ray.config import Config, OnBadRow, Teaches, settings
from raft_ray.config.references import shown
from raft_ray.config.scope import Scope
from raft_ray.data.run_tables import RunTables
from raft_ray.documents.store import ROWS as DOCUMENT_ROWS
from raft_ray.errors import RaftError, ResumeError
from raft_ray.models import other_base, settled
from raft_ray.models.builtin import TINY
from raft_ray.models.locations import whole_path
from raft_ray.refine.schema import SUMMARY, describe_summary, with_refined_answers
from raft_ray.report import write_refine_report, write_report
from raft_ray.report.advice import advise
from raft_ray.report.details import summary_table, unscored
from raft_ray.report.document_section import describe_open_book
from raft_ray.report.inputs import read_evaluation, read_run
from raft_ray.report.learned import learning_notes
from raft_ray.report.model_card import add_card_scores
from raft_ray.report.next_commands import next_commands
from raft_ray.report.verdict import Verdict, run_verdict, verdict
from raft_ray.review.corrected_texts import with_corrected_rewrites
from raft_ray.storage.json_files import read_json
from raft_ray.storage.open_evaluation import begin_evaluation, end_evaluation
from raft_ray.synthesis.earlier_run import record_taught
from raft_ray.synthesis.interface import Synthesis
from raft_ray.system.printable import plain

INSTALLATION_WORKS = "The installation works. The model has random weights, so its scores mean nothing."


def run(config: Config, *, tables: RunTables | None = None) -> Path:
    """Trains and evaluates the config's method and its baselines, and returns the path of `report.html`.

    Args:
        config: is not changed. The run folder's `config.yaml` has the values that were chosen.
        tables: the tables that were read to choose those values, if that has happened already.
    """
    config, tables = write_questions(config, Scope.ALL, tables)
    prepared = settle(config, Scope.ALL, tables)
    if prepared.config.eval.enabled:
        check_inputs(prepared.config, with_stored_wordings(prepared, Path(prepared.config.run.dir)).test)
    with running(prepared.config, prepared, trainings=_trainings(prepared).values()) as (bars, run_dir):
        rows, texts = _written_examples(prepared, bars, run_dir)
        trained = train_student(prepared, texts, bars, run_dir)
        models, failed = _with_baselines(prepared, rows, trained, bars, run_dir)
        _evaluate(prepared, rows, models, failed, bars, run_dir)
    return _report(prepared.config, run_dir)


def _written_examples(prepared: Prepared, bars: Bars, run_dir: Path) -> tuple[data.RowTable, Synthesis]:
    """Refines the rows and writes the training's other texts, on one start of the engine.

    The returned rows include any that stage 1 has left unsolved, on which a baseline still trains.
    """
    config = prepared.config
    # The compatibility gap is measured between the two, by a model that needs the engine's room.
    with nullcontext() if config.refine.gap else shared_engines():
        rows = refined_rows(config, prepared, bars, run_dir)
        return rows, synthesise(config, prepared, rows, bars, run_dir, run_dir)


def _trainings(prepared: Prepared) -> dict[str, tuple[Config, Path]]:
    """Returns each training's config and its place in the run folder, by method. The run's own method is the last."""
    baselines = {each.distill.method.key: (each, Path("methods", each.distill.method.key)) for each in prepared.others}
    return baselines | {prepared.config.distill.method.key: (prepared.config, Path())}


def refined_rows(config: Config, prepared: Prepared, bars: Bars, run_dir: Path, name: str = "refined") -> data.RowTable:
    """Runs stage 1 into `run_dir/name` and returns the refined rows, or the original rows if stage 1 is off."""
    if not config.refine.enabled:
        return prepared.train
    if not (run_dir / name / SUMMARY).exists():
        bars.update("Trial of the model", 0, 1)
        try_model(config.plan, prepared.folder, run_dir)
        bars.update("Trial of the model", 1, 1)
    _refine(config, prepared, bars, run_dir / name, name.replace("refined", "refine"))
    return with_corrected_rewrites(with_refined_answers(prepared.train, run_dir / name), prepared.corrections)


def _refine(config: Config, prepared: Prepared, bars: Bars, out: Path, phase: str = "refine") -> None:
    """Has models rewrite the training answers (stage 1), saves the result in `out`, and prints a summary.

    With `refine.gap` it also measures, for the report, how likely the original model finds old and new answers.
    """
    phase = f"Stage 1: {phase}"
    fallback = partial(fetch_fallback, config, bars)
    refine_rows(prepared.train, config, out, bars.track(phase), partial(bars.meanwhile, phase), fallback)
    console.print(plain(describe_summary(read_json(out / SUMMARY), out)), highlight=False)
    if config.refine.enabled and config.refine.gap:
        measure_gap(config, out, bars.track("Stage 1: compatibility gap"))


def _with_baselines(
    prepared: Prepared, rows: data.RowTable, trained: str, bars: Bars, run_dir: Path
) -> tuple[dict[str, str], dict[str, str]]:
    """Trains the baselines of the model in `trained`. Returns all models' folders, and why any baseline failed."""
    config = prepared.config
    models = {"base": whole_path(settled(config.eval.base)) if config.eval.base else prepared.folder}
    failed: dict[str, str] = {}
    *baselines, (main, _) = _trainings(prepared).items()
    if baselines or config.eval.enabled:
        following = "its baselines follow" if baselines else "its evaluation follows"
        print_lines([f"The model is in {run_dir / 'model'}; {following}"])
    for name, (baseline, place) in baselines:
        with recorded(name, failed, bars, ResumeError):
            models[name] = train_method(baseline, prepared, rows, bars, run_dir, place)
    return models | {main: trained}, failed


def _evaluate(
    prepared: Prepared, rows: data.RowTable, models: dict[str, str], failed: dict[str, str], bars: Bars, run_dir: Path
) -> None:
    """Records what was taught, scores the models, and adds the scores to their cards and trackers."""
    config = prepared.config
    trainings = {name: (method, run_dir / place) for name, (method, place) in _trainings(prepared).items()}
    if config.eval.enabled:
        prepared = with_new_wordings(config, prepared, [folder for _, folder in trainings.values()], bars, run_dir)
    record_taught(config, rows, prepared.test, prepared.earlier, run_dir)
    if config.eval.enabled:
        result = _evaluated(config, replace(prepared, train=rows), models, failed, bars, run_dir)
        measured = {name: block for name, block in result["methods"].items() if "failed" not in block}
        for name, (method, folder) in trainings.items():
            add_card_scores(method, folder, measured.get("base"), measured.get(name))
        tell(track_evaluations(trainings, measured, run_dir))


def _evaluated(
    config: Config, prepared: Prepared, folders: dict[str, str], failed: dict[str, str], bars: Bars, run_dir: Path
) -> dict[str, Any]:
    """Evaluates the models that `eval.json` lacks, updates the file, and returns its content.

    For a model that cannot be evaluated, or whose training is in `failed`, the file records the reason.
    """
    known = measured_before(run_dir, folders)
    if known.keys() == folders.keys() and not failed:
        end_evaluation(run_dir)
        return read_evaluation(run_dir / "eval.json")
    start = time.perf_counter()
    earlier = prepared.earlier if Scope.TRAIN in prepared.scope else None
    rows = prepared.train or _rows_for_facts(config, prepared.tables)
    failed |= measure(folders, known, config, prepared.test, bars, rows, earlier)
    methods = {name: known.get(name) or described(folder) for name, folder in folders.items()}
    for name, why in failed.items():
        methods.setdefault(name, {})["failed"] = why
    data = {
        "train": shown(config.data.train) if prepared.train else None,
        "test": shown(config.data.test),
        "rows": len(prepared.train),
        "test_rows": len(prepared.test or []),
    }
    facts = {"main": list(folders)[-1], "data": data, "seconds": round(time.perf_counter() - start, 1)}
    return write_evaluation(run_dir, config, prepared.test, methods, **facts)


def _rows_for_facts(config: Config, tables: RunTables) -> data.RowTable | None:
    """Reads the training set, from which a standalone evaluation derives near facts, and in which it searches.

    Returns None if neither is measured, or if `data.train` is unset or unreadable.
    """
    is_needed = config.eval.facts_rows != 0 or config.data.teaches is Teaches.knowledge
    if not is_needed or not config.data.sources or settings.MISSING in config.data.sources:
        return None
    try:
        return tables.read(replace(config, data=replace(config.data, on_bad_row=OnBadRow.skip)), "train")
    except RaftError as error:
        tell([f"near facts and search are not measured, since the training rows cannot be read: {error}"])
        return None


def _report(config: Config, run_dir: Path) -> Path:
    """Writes `report.html`, and prints the scores, advice, the commands that use the model, and the verdict."""
    with console.status("writes the report"):
        content = read_run(run_dir)
        report = write_report(run_dir, content)
    print_lines([f"Report: {report}", f"Model:  {run_dir / 'model'}"])
    if content.evaluation:
        _show({"main": content.main, "methods": content.evaluation})
        if config.model.path == TINY:
            console.print(INSTALLATION_WORKS, style="bold")
            return report
        tell(advise(content))
    found = run_verdict(content)
    print_lines(next_commands(config, run_dir, found))
    _conclude(found)
    return report


def _conclude(found: Verdict | None) -> None:
    """Prints the verdict's headline, in red if the run failed."""
    if found:
        style, label = ("bold red", "Verdict (bad)") if found.tone == "bad" else ("bold", "Verdict")
        console.print(f"{label}: {plain(found.headline)}", style=style, highlight=False)


def _show(evaluation: dict[str, Any]) -> None:
    """Prints the scores, and warns about unanswered or unjudged questions.

    Raises:
        RaftError: if the main method could not be evaluated.
    """
    console.print(summary_table(evaluation))
    print_lines(learning_notes(evaluation["methods"][evaluation["main"]]))
    print_lines(filter(None, [describe_open_book(evaluation["main"], evaluation["methods"])]))
    tell(unscored(evaluation["methods"]))
    if why := evaluation["methods"][evaluation["main"]].get("failed"):
        raise RaftError(f"{evaluation['main']} could not be evaluated: {why}")


def refine(config: Config, *, tables: RunTables | None = None) -> Path:
    """Runs only stage 1 (answer refinement), and returns the folder of refined rows."""
    config, tables = write_questions(config, Scope.REFINE, tables)
    prepared = settle(config, Scope.REFINE, tables)
    with running(prepared.config, prepared) as (bars, run_dir):
        _refine(prepared.config, prepared, bars, run_dir / "refined")
    print_lines([f"Report: {write_refine_report(run_dir)}"])
    if (run_dir / DOCUMENT_ROWS).exists():
        print_lines([f"Read and correct the rows: raft-ray export {shlex.quote(str(run_dir))} rows.xlsx"])
    return run_dir / "refined"


def prepare(config: Config, *, tables: RunTables | None = None) -> None:
    """Runs the stages of `run` that come before the training, so that a user can read what would be trained."""
    config, tables = write_questions(config, Scope.ALL, tables)
    prepared = settle(config, Scope.ALL, tables)
    with running(prepared.config, prepared, trainings=_trainings(prepared).values()) as (bars, run_dir):
        _written_examples(prepared, bars, run_dir)
    folder = shlex.quote(str(run_dir))
    print_lines([f"Read and correct the examples: raft-ray export {folder} examples.xlsx"])
    print_lines([f"Or train on them as they are:  raft-ray run {folder} --resume"])


def train(config: Config, *, tables: RunTables | None = None) -> Path:
    """Runs only stage 2 (training), and returns the model's folder. For RAFT the rows must be refined already."""
    config, tables = write_questions(config, Scope.TRAIN, tables)
    prepared = settle(config, Scope.TRAIN, tables)
    with running(prepared.config, prepared, trainings=[(prepared.config, Path())]) as (bars, run_dir):
        is_due = resumes_refined(prepared.config) and not prepared.refined
        rows = refined_rows(prepared.config, prepared, bars, run_dir) if is_due else prepared.train
        folder = train_method(prepared.config, prepared, rows, bars, run_dir)
        record_taught(prepared.config, rows, prepared.test, prepared.earlier, run_dir)
    print_lines(next_commands(prepared.config, run_dir))
    return Path(folder)


def evaluate_model(config: Config, model: str, *, base: str | None, tables: RunTables | None = None) -> dict[str, Any]:
    """Evaluates one model, writes `eval.json` in the run folder, and returns its content.

    Args:
        base: the model against which drift, weight distance and retention are measured, if any.
        tables: knows the run whose stored rows are asked, if the model is a run's.
    """
    prepared, training = settle(config, Scope.EVALUATE, tables), Path(model).parent
    is_worded = has_wordings(training)
    prepared = with_stored_wordings(prepared, training if is_worded else Path(prepared.config.run.dir))
    config = prepared.config
    named = {"base": base, "model": model}
    folders = {name: settled(path) for name, path in named.items() if path is not None}
    if folders["model"] == folders.get("base"):
        del folders["model"]
    notes = [other_base(model), *(rounded_models(config.model, model) if len(folders) > 1 else ())]
    prepared.notes.extend(note for note in notes if note and note not in prepared.notes)
    check_same_models(Path(config.run.dir), folders)
    check_inputs(config, prepared.test)
    with running(config, prepared, f"[bold]evaluation[/] of {plain(model)}") as (bars, run_dir):
        begin_evaluation(run_dir, folders)  # Before the downloads, which a user may interrupt.
        fetch_weights(((folder, config.model) for folder in folders.values()), bars)
        if not is_worded:
            prepared = with_new_wordings(config, prepared, [training], bars, run_dir)
        result = _evaluated(config, prepared, folders, {}, bars, run_dir)
    _show(result)
    _conclude(verdict(result["main"], result["methods"]))
    return result
