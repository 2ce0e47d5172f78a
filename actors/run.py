"""Runs refinement, training, evaluation and the report in order. What the command line calls; runs in the driver.

The driver holds rows, settings and progress; models, trajectories, targets and weights never come here. Each stage
leaves its result in the run folder, and a resumed run takes up a finished stage's result instead of doing it again.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from actors.distill.checkpoint import newest_kept
from actors.distill.storage import check_storage
from actors.distill.trackers import check_node, track_evaluations
from actors.distill.trial import try_model
from actors.engine.support import check_packages
from actors.evaluate.evaluation import measure, recorded
from actors.evaluate.new_wordings import with_new_wordings, with_stored_wordings
from actors.evaluate.results import check_inputs, check_same_models, described, measured_before, write_evaluation
from actors.migration import migrate, needs_migration
from actors.refine.fallback import fetch_fallback
from actors.refine.gap_actor import measure_gap
from actors.refine.stage1 import refine_rows
from actors.runtime.cluster import cluster, here, is_on_cluster, notices_logged, own_tmp
from actors.runtime.downloads import fetch_weights, models_of
from actors.runtime.forecast import first_forecast
from actors.runtime.nodes import check_shared, cluster_machine
from actors.runtime.progress import Bars
from actors.runtime.survey import survey_cluster
from actors.runtime.terminal import console, tell
from actors.stage2 import train_method
from raft_ray import data
from raft_ray.auto import choose_settings
from raft_ray.checks import needs_stage1
from raft_ray.checks.notes import rounded_models
from raft_ray.checks.preflight import MANY, Prepared, preflight
from raft_ray.config import Config, OnBadRow, settings
from raft_ray.config.references import shown
from raft_ray.config.scope import Scope
from raft_ray.distill.encoding import teacher_folder
from raft_ray.errors import ConfigError, RaftError, ResumeError
from raft_ray.evaluate.answers import keep, remove_answers
from raft_ray.evaluate.use import measures_use
from raft_ray.json_files import read_json
from raft_ray.machine import Machine, this_machine
from raft_ray.models import other_base, settled, source
from raft_ray.models.locations import whole_path
from raft_ray.planning.memory import check_memory, object_store_bytes
from raft_ray.printable import plain
from raft_ray.refine.schema import SUMMARY, describe_summary
from raft_ray.report import write_refine_report, write_report
from raft_ray.report.advice import advise
from raft_ray.report.details import summary_table, unscored
from raft_ray.report.inputs import read_evaluation, read_run
from raft_ray.report.learned import learning_notes
from raft_ray.report.model_card import add_card_scores
from raft_ray.report.next_commands import next_commands
from raft_ray.runs.folders import check_run_dir, is_new, saved
from raft_ray.runs.lock import locked
from raft_ray.runs.records import write_event
from raft_ray.synthesis.earlier_run import record_taught


def run(config: Config) -> Path:
    """Refine, train the baselines and the method, evaluate all, report. Returns the path of `report.html`."""
    complete_config(config, Scope.ALL)
    baselines = {name: settings.for_method(config, name) for name in config.run.baselines}
    config.refine.enabled &= needs_stage1(config)
    prepared = prepare(config, Scope.ALL, baselines.values())
    methods = {name: (baseline, Path("methods", name)) for name, baseline in baselines.items()}
    methods[config.distill.method.value] = (config, Path())
    if config.eval.enabled:
        check_inputs(config, with_stored_wordings(prepared, Path(config.run.dir)).test)
    with running(config, prepared, trainings=methods.values()) as (bars, run_dir):
        rows = refined_rows(config, prepared, bars, run_dir)
        folders = {"base": whole_path(settled(config.eval.base)) if config.eval.base else prepared.folder}
        failed: dict[str, str] = {}
        for name, (method, place) in methods.items():
            with recorded(name, failed, bars, ResumeError) if name in baselines else nullcontext():
                folders[name] = train_method(method, prepared, rows, bars, run_dir, place)
        if config.eval.enabled:
            console.print(f"The model is in {plain(run_dir / 'model')}; its evaluation follows", highlight=False)
            trainings = [run_dir / place for _, place in methods.values()]
            prepared = with_new_wordings(config, prepared, trainings, bars, run_dir)
        record_taught(config, rows, prepared.test, prepared.earlier, run_dir)
        if config.eval.enabled:
            result = _evaluated(config, replace(prepared, train=rows), folders, failed, bars, run_dir)
            placed = {name: (method, run_dir / place) for name, (method, place) in methods.items()}
            measured = {name: block for name, block in result["methods"].items() if "failed" not in block}
            for name, (method, folder) in placed.items():
                add_card_scores(method, folder, measured.get("base"), measured.get(name))
            tell(track_evaluations(placed, measured, run_dir))
    with console.status("writes the report"):
        content = read_run(run_dir)
        report = write_report(run_dir, content)
    console.print(f"Report: {plain(report)}", highlight=False)
    console.print(f"Model:  {plain(run_dir / 'model')}", highlight=False)
    if (run_dir / "eval.json").exists():
        _show(read_evaluation(run_dir / "eval.json"))
        tell(advise(content))
    _print_lines(next_commands(config, run_dir))
    return report


def complete_config(config: Config, scope: Scope, *, compares: bool = False) -> None:
    """Fills in the automatically chosen settings (`run.auto`) of `config`, and upgrades an old run folder's format.

    A config is settled if no key is left to choose and its folder needs no migration. Such a config, which is what
    `raft_ray.api` passes, is left alone.
    """
    if not config.run.auto and not needs_migration(config):
        return
    migrate(config)
    for line in choose_settings(config, scope, survey_cluster(config), compares=compares):
        console.print(plain(line), highlight=False)


def prepare(config: Config, scope: Scope, others: Iterable[Config] = ()) -> Prepared:
    """Runs the preflight checks and shows the number of rows checked, since a large data set takes minutes."""
    complete_config(config, scope)
    status = console.status("")

    def checked(rows: int) -> None:
        text = f"{rows:,} training rows checked"
        if console.is_terminal:
            status.update(text)
            status.start()
        elif rows % (10 * MANY) == 0:
            console.print(text, highlight=False)

    try:
        return preflight(config, scope, others=others, checked=checked)
    finally:
        status.stop()


def refine(config: Config) -> Path:
    """Runs only stage 1 (answer refinement), and returns the folder of refined rows."""
    prepared = prepare(config, Scope.REFINE)
    with running(config, prepared) as (bars, run_dir):
        _refine(config, prepared, bars, run_dir / "refined")
    console.print(f"Report: {plain(write_refine_report(run_dir))}", highlight=False)
    return run_dir / "refined"


def train(config: Config) -> Path:
    """Runs only stage 2 (training), and returns the model's folder. For RAFT the rows must be refined already."""
    prepared = prepare(config, Scope.TRAIN)
    with running(config, prepared, trainings=[(config, Path())]) as (bars, run_dir):
        folder = train_method(config, prepared, prepared.train, bars, run_dir)
        record_taught(config, prepared.train, prepared.test, prepared.earlier, run_dir)
    _print_lines(next_commands(config, run_dir))
    return Path(folder)


def evaluate_model(config: Config, model: str, *, base: str | None) -> dict[str, Any]:
    """Evaluates one model, writes `eval.json` in the run folder, and returns its content.

    Args:
        base: the model against which drift, weight distance and retention are measured, if any.
    """
    prepared = with_stored_wordings(prepare(config, Scope.EVALUATE), Path(model).parent)
    named = {"base": base, "model": model}
    folders = {name: settled(path) for name, path in named.items() if path is not None}
    if folders["model"] == folders.get("base"):
        del folders["model"]
    notes = [other_base(model), *(rounded_models(config, model) if len(folders) > 1 else ())]
    prepared.notes.extend(note for note in notes if note and note not in prepared.notes)
    check_same_models(Path(config.run.dir), folders)
    check_inputs(config, prepared.test)
    with running(config, prepared, f"[bold]evaluation[/] of {plain(model)}") as (bars, run_dir):
        for name in folders:  # Lets `check_same_models` see models whose evaluation has not begun.
            keep(run_dir, name, {})
        fetch_weights(((folder, config.model) for folder in folders.values()), bars)
        result = _evaluated(config, prepared, folders, {}, bars, run_dir)
    _show(result)
    return result


def _show(evaluation: dict[str, Any]) -> None:
    """Prints the scores, and warns about unanswered or unjudged questions.

    Raises:
        RaftError: if the main method could not be evaluated.
    """
    console.print(summary_table(evaluation))
    _print_lines(learning_notes(evaluation["methods"][evaluation["main"]]))
    tell(unscored(evaluation["methods"]))
    if why := evaluation["methods"][evaluation["main"]].get("failed"):
        raise RaftError(f"{evaluation['main']} could not be evaluated: {why}")


@contextmanager
def running(
    config: Config, prepared: Prepared, what: str | None = None, trainings: Iterable[tuple[Config, Path]] = ()
) -> Iterator[tuple[Bars, Path]]:
    """Sets up a run: locks its folder, starts or joins Ray, and saves the config.

    Yields the progress bars and the run folder. A failed check leaves no new folder behind.

    Args:
        what: describes the work in the first printed line; by default the method and its data.
        trainings: each training's config and its folder within the run folder. Ray must have resources for each. Those
            with a checkpoint are resumed.
    """
    run_dir = Path(config.run.dir).absolute()
    rows = f"{len(prepared.train)} rows of {plain(config.data.train)}"
    trainings, scope = list(trainings), prepared.scope
    refines = Scope.REFINE in scope
    if refines and prepared.refined and any(one.refine.enabled for one, _ in trainings):
        raise ConfigError(
            f"data.train={config.data.train}: its rows are refined already; set refine.enabled=false to train on them"
        )
    if what or refines or any(one.uses_engines for one, _ in trainings):  # A training alone may have no engines.
        check_packages(prepared.folder, config.model)
    # A preset brings test questions of its own, which say nothing of other training rows.
    questions = config.data.test or "questions from that table"
    tested = f", tested on {plain(questions)}" if refines and trainings and prepared.test else ""
    what = what or f"[bold]{config.distill.method.value}[/] on {rows}{tested}"
    model = f"model {plain(source(config.model))} in {config.model.dtype.value}"
    planned = [one for one, _ in trainings] if prepared.train else []
    store_bytes = 0
    on_cluster = is_on_cluster(config)
    if planned and not on_cluster:
        _check_memory(planned, prepared, this_machine())
        store_bytes = max(object_store_bytes(one, prepared.folder, prepared.counts) for one in planned)
    if trainings:
        check_storage(config)
    with locked(run_dir, console.print):
        # Check again under the lock: another driver may have used the folder since the first check.
        check_run_dir(config)
        for one, place in trainings if config.run.resume else ():
            _check_kept(one, run_dir / place)
        console.print(f"{what}, {model}, run folder {plain(run_dir)}", highlight=False)
        if config.run.resume and is_new(run_dir):
            tell([f"{run_dir}: no run to resume there yet; a new one begins"])
        tell(prepared.notes)
        if planned and not on_cluster and is_new(run_dir):
            _print_lines(first_forecast(planned, prepared))
        with Bars(console) as bars:
            bars.update("Ray starts", 0, 1)
            configs = [one for one, _ in trainings] or [config]
            with cluster(*configs, scope=scope, store_bytes=store_bytes), own_tmp(run_dir):
                bars.update("Ray starts", 1, 1)
                if planned and on_cluster:
                    _check_memory(planned, prepared, cluster_machine())
                    if is_new(run_dir):
                        _print_lines(first_forecast(planned, prepared))
                if trainings and Scope.EVALUATE in scope and config.eval.enabled and on_cluster:
                    check_shared(run_dir)
                fetch_weights(chain.from_iterable(models_of(each, scope) for each in configs), bars)
                check_node(one for one, _ in trainings)
                with saved(config, run_dir), notices_logged(run_dir):
                    data.write_bad_rows(prepared.train.bad, run_dir / "bad_rows.jsonl")
                    if bad := len(prepared.train.bad):
                        tell([f"left out: {bad} of the rows, listed in {run_dir / 'bad_rows.jsonl'}"])
                    yield bars, run_dir


def _print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        console.print(plain(line), highlight=False)


def _check_memory(trainings: Iterable[Config], prepared: Prepared, machine: Machine) -> None:
    for config in trainings:
        teacher = teacher_folder(config, prepared.folder)
        check_memory(prepared.scope.of(config), prepared.folder, teacher, machine, prepared.counts)


def _check_kept(config: Config, folder: Path) -> None:
    """Compares the config with the newest checkpoint's settings, and reports allowed changes.

    Raises:
        RaftError: if settings have changed without `run.allow_changes`.
    """
    if (found := newest_kept(config, folder)) and (changed := found[-1].check_settings(config)):
        tell([f"{folder} goes on {changed}"])
        write_event(folder, "changed", "driver", here(), changed)


def refined_rows(config: Config, prepared: Prepared, bars: Bars, run_dir: Path, name: str = "refined") -> data.RowTable:
    """Runs stage 1 into `run_dir/name` and returns the refined rows, or the original rows if stage 1 is off."""
    if not config.refine.enabled:
        return prepared.train
    if not (run_dir / name / SUMMARY).exists():
        bars.update("Trial of the model", 0, 1)
        try_model(config, prepared.folder, run_dir)
        bars.update("Trial of the model", 1, 1)
    _refine(config, prepared, bars, run_dir / name, name.replace("refined", "refine"))
    return data.read_table(str(run_dir / name), replace(config.data, on_bad_row=OnBadRow.skip), split="train")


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


def _rows_for_facts(config: Config) -> data.RowTable | None:
    """Reads the training set, from which a standalone evaluation derives near facts and reverse questions.

    Returns None if neither is measured, or if `data.train` is unset or unreadable.
    """
    is_needed = config.eval.facts_rows != 0 or measures_use(config)
    if not is_needed or not config.data.sources or settings.MISSING in config.data.sources:
        return None
    try:
        return data.read_table(config.data.train, replace(config.data, on_bad_row=OnBadRow.skip), split="train")
    except RaftError as error:
        tell([f"near facts and reverse questions are not measured, since the training rows cannot be read: {error}"])
        return None


def _evaluated(
    config: Config, prepared: Prepared, folders: dict[str, str], failed: dict[str, str], bars: Bars, run_dir: Path
) -> dict[str, Any]:
    """Evaluates the models that `eval.json` lacks, updates the file, and returns its content.

    For a model that cannot be evaluated, or whose training is in `failed`, the file records the reason.
    """
    known = measured_before(run_dir, folders)
    if known.keys() == folders.keys() and not failed:
        remove_answers(run_dir, folders)
        return read_evaluation(run_dir / "eval.json")
    start = time.perf_counter()
    failed |= measure(folders, known, config, prepared.test, bars, prepared.train or _rows_for_facts(config))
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
