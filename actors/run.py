"""Runs refinement, training, evaluation and the report in order. What the command line calls; runs in the driver.

The driver holds rows, settings and progress; models, trajectories, targets and weights never come here. Each stage
leaves its result in the run folder, and a resumed run takes up a finished stage's result instead of doing it again.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import ray
from ray.train import TrainingFailedError
from rich.console import Console

from actors.distill.checkpoint import check_resumable, newest_kept
from actors.distill.evaluations import check_continues
from actors.distill.learner_task import LearnerTask
from actors.distill.reference_trial import try_references, with_turns
from actors.distill.start import finishing, start_pipeline, train_workers
from actors.distill.storage import check_storage, locate, make_key, read_key
from actors.distill.trackers import check_node, track_evaluations
from actors.distill.trial import try_model
from actors.engine.support import check_packages
from actors.evaluate.evaluation import measure, recorded
from actors.evaluate.results import check_inputs, check_same_models, described, measured_before, write_evaluation
from actors.refine.gap_actor import measure_gap
from actors.refine.rehearsal_prompts import original_model, rehearsal_prompts
from actors.refine.reworded_rows import training_rewordings
from actors.refine.stage1 import refine_rows
from actors.runtime import attach
from actors.runtime.cluster import address_of, cluster, here, notices_logged, own_tmp
from actors.runtime.downloads import fetch_weights, models_of
from actors.runtime.nodes import check_shared
from actors.runtime.progress import Bars
from actors.runtime.remote import ActorLost, across_restarts, last_line, root_cause, understood
from actors.runtime.watch import Watch
from raft_ray import data
from raft_ray.auto import choose_settings
from raft_ray.checks import needs_stage1
from raft_ray.compat.migration import migrate
from raft_ray.config import Config, OnBadRow, ShowReference, settings
from raft_ray.config.references import shown
from raft_ray.config.scope import Scope
from raft_ray.config.usage import unused
from raft_ray.distill.memory import check_memory
from raft_ray.distill.order import RowOrder
from raft_ray.distill.reference import FILE as REFERENCE_FILE
from raft_ray.distill.reference import ReferenceTrial, read_reference_trial
from raft_ray.distill.rehearsal import encode_prompts, read_answers
from raft_ray.errors import ConfigError, RaftError, ResumeError
from raft_ray.evaluate.answers import keep, remove_answers
from raft_ray.evaluate.validation import make_validation_set, what_selects
from raft_ray.files import writing
from raft_ray.json_files import read_json
from raft_ray.machine import this_machine
from raft_ray.models import load_chat, other_base, settled, source
from raft_ray.models.prompts import EncodedRow, rows_digest
from raft_ray.notes import rounded_models, rounded_serving
from raft_ray.preflight import MANY, Prepared, check_targets, encode, encode_rewordings, preflight, teacher_folder
from raft_ray.printable import plain
from raft_ray.refine.generation import Generate
from raft_ray.refine.schema import SUMMARY, describe_summary
from raft_ray.report import write_refine_report, write_report
from raft_ray.report.advice import advise
from raft_ray.report.details import chosen_weights, summary_table, unscored
from raft_ray.report.inputs import read_evaluation, read_run
from raft_ray.runs.folders import check_run_dir, is_new, saved
from raft_ray.runs.lock import locked
from raft_ray.runs.records import has_begun, missing_steps, write_event
from raft_ray.runs.trained import Trained, hashed, what_decides

console = Console(soft_wrap=True, emoji=False)
"""Breaks no line: in the log of a job each is found whole. `:100:` in a name is no picture."""


def run(config: Config) -> Path:
    """Refine, train the baselines and the method, evaluate all, report. Returns the path of `report.html`."""
    complete_config(config, Scope.ALL)
    baselines = {name: settings.for_method(config, name) for name in config.run.baselines}
    config.refine.enabled &= needs_stage1(config)
    prepared = prepare(config, Scope.ALL, baselines.values())
    methods = {name: (baseline, Path("methods", name)) for name, baseline in baselines.items()}
    methods[config.distill.method.value] = (config, Path())
    if config.eval.enabled:
        check_inputs(config, prepared.test)
    with running(config, prepared, trainings=methods.values()) as (bars, run_dir):
        rows = refined_rows(config, prepared, bars, run_dir)
        folders, failed = {"base": prepared.folder}, dict[str, str]()
        for name, (method, place) in methods.items():
            with recorded(name, failed, bars, ResumeError) if name in baselines else nullcontext():
                folders[name] = trained(method, prepared, rows, bars, run_dir, place)
        if config.eval.enabled:
            result = _evaluated(config, prepared, folders, failed, bars, run_dir)
            placed = {name: (method, run_dir / place) for name, (method, place) in methods.items()}
            measured = {name: block for name, block in result["methods"].items() if "failed" not in block}
            tell(track_evaluations(placed, measured, run_dir))
    tell(rounded_serving(config))
    with console.status("writes the report"):
        content = read_run(run_dir)
        report = write_report(run_dir, content)
    console.print(f"Report: {plain(report)}", highlight=False)
    console.print(f"Model:  {plain(run_dir / 'model')}", highlight=False)
    if (run_dir / "eval.json").exists():
        _show(read_evaluation(run_dir / "eval.json"))
        tell(advise(content))
    return report


def complete_config(config: Config, scope: Scope) -> None:
    """Migrates a resumed run's folder and chooses the keys of `run.auto`, unless the command line has done so."""
    migrate(config)
    for line in choose_settings(config, scope):
        console.print(plain(line), highlight=False)


def prepare(config: Config, scope: Scope, others: Iterable[Config] = ()) -> Prepared:
    """`preflight`, which of many rows takes minutes and says how many it has checked."""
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
    """Stage 1 alone. Returns the folder of refined rows."""
    prepared = prepare(config, Scope.REFINE)
    with running(config, prepared) as (bars, run_dir):
        _refine(config, prepared, bars, run_dir / "refined")
    console.print(f"Report: {plain(write_refine_report(run_dir))}", highlight=False)
    return run_dir / "refined"


def train(config: Config) -> Path:
    """Stage 2 alone, on rows as they are (refined ones for RAFT). Returns the folder of the trained model."""
    prepared = prepare(config, Scope.TRAIN)
    with running(config, prepared, trainings=[(config, Path())]) as (bars, run_dir):
        folder = trained(config, prepared, prepared.train, bars, run_dir)
    tell(rounded_serving(config))
    return Path(folder)


def evaluate_model(config: Config, model: str, *, base: str | None) -> dict[str, Any]:
    """Evaluate one model, beside the base that drift, weight distance and retention are measured against, if any.
    Writes `eval.json` in the run folder and returns its content."""
    prepared = prepare(config, Scope.EVALUATE)
    named = {"base": base, "model": model}
    folders = {name: settled(path) for name, path in named.items() if path is not None}
    if folders["model"] == folders.get("base"):
        del folders["model"]
    notes = [other_base(model), *(rounded_models(config, model) if len(folders) > 1 else ())]
    prepared.notes.extend(note for note in notes if note and note not in prepared.notes)
    check_same_models(Path(config.run.dir), folders)
    check_inputs(config, prepared.test)
    with running(config, prepared, f"[bold]evaluation[/] of {plain(model)}") as (bars, run_dir):
        for name in folders:  # So that `check_same_models` knows of one whose turn has not come.
            keep(run_dir, name, {})
        fetch_weights(((folder, config.model) for folder in folders.values()), bars)
        result = _evaluated(config, prepared, folders, {}, bars, run_dir)
    _show(result)
    return result


def _show(evaluation: dict[str, Any]) -> None:
    """The scores, and what they lack or hold against models though it was not answered or judged. Raises `RaftError`
    where the main method has none."""
    console.print(summary_table(evaluation))
    tell(unscored(evaluation["methods"]))
    if why := evaluation["methods"][evaluation["main"]].get("failed"):
        raise RaftError(f"{evaluation['main']} could not be evaluated: {why}")


@contextmanager
def running(
    config: Config, prepared: Prepared, what: str | None = None, trainings: Iterable[tuple[Config, Path]] = ()
) -> Iterator[tuple[Bars, Path]]:
    """The run folder, locked, with its config, Ray, and the bars. What refuses leaves no folder behind. `what`: goes
    on, for the first line; none says what is trained. `trainings`: with their places in the run folder, for each of
    which Ray must have room; they are resumed if they have a checkpoint."""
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
    tested = f", tested on {plain(config.data.test)}" if refines and trainings and prepared.test else ""
    what = what or f"[bold]{config.distill.method.value}[/] on {rows}{tested}"
    model = f"model {plain(source(config.model))} in {config.model.dtype.value}"
    if prepared.train and address_of(config) is None:
        machine = this_machine()
        for one, _ in trainings:
            check_memory(prepared.scope.of(one), prepared.folder, teacher_folder(one, prepared.folder), machine)
    if trainings:
        check_storage(config)
    with locked(run_dir, console.print):
        # Another driver may have been at work here since it was looked at first.
        check_run_dir(config)
        for one, place in trainings if config.run.resume else ():
            _check_kept(one, run_dir / place)
        console.print(f"{what}, {model}, run folder {plain(run_dir)}", highlight=False)
        if config.run.resume and is_new(run_dir):
            tell([f"{run_dir}: no run to resume there yet; a new one begins"])
        tell(prepared.notes)
        with Bars(console) as bars:
            bars.update("Ray starts", 0, 1)
            configs = [one for one, _ in trainings] or [config]
            with cluster(*configs, scope=scope), own_tmp(run_dir):
                bars.update("Ray starts", 1, 1)
                if trainings and Scope.EVALUATE in scope and config.eval.enabled and address_of(config):
                    check_shared(run_dir)
                fetch_weights(chain.from_iterable(models_of(each, scope) for each in configs), bars)
                check_node(one for one, _ in trainings)
                with saved(config, run_dir), notices_logged(run_dir):
                    data.write_bad_rows(prepared.train.bad, run_dir / "bad_rows.jsonl")
                    if bad := len(prepared.train.bad):
                        tell([f"left out: {bad} of the rows, listed in {run_dir / 'bad_rows.jsonl'}"])
                    yield bars, run_dir


def tell(notices: Iterable[str]) -> None:
    """Show lines that one should know of."""
    for text in notices:
        console.print(f"[yellow]{plain(text)}[/]", highlight=False)


def _check_kept(config: Config, folder: Path) -> None:
    """Refuse to resume a training with other settings than its newest checkpoint was made with, or name what has
    changed where that is allowed. Raises `RaftError`."""
    if (found := newest_kept(config, folder)) and (changed := found[-1].check_settings(config)):
        tell([f"{folder} goes on {changed}"])
        write_event(folder, "changed", "driver", here(), changed)


def refined_rows(config: Config, prepared: Prepared, bars: Bars, run_dir: Path, name: str = "refined") -> data.RowTable:
    """The training rows with their rewrites and fused answers, which are left in `run_dir/name`."""
    if not config.refine.enabled:
        return prepared.train
    if not (run_dir / name / SUMMARY).exists():
        bars.update("Trial of the model", 0, 1)
        try_model(config, prepared.folder, run_dir)
        bars.update("Trial of the model", 1, 1)
    _refine(config, prepared, bars, run_dir / name, name.replace("refined", "refine"))
    return data.read_table(str(run_dir / name), replace(config.data, on_bad_row=OnBadRow.skip), split="train")


def _refine(config: Config, prepared: Prepared, bars: Bars, out: Path, phase: str = "refine") -> None:
    """Refine all rows into the folder `out`, and measure their compatibility gap for the report."""
    phase = f"Stage 1: {phase}"
    refine_rows(prepared.train, config, out, bars.track(phase), partial(bars.meanwhile, phase))
    console.print(plain(describe_summary(read_json(out / SUMMARY), out)), highlight=False)
    if config.refine.enabled and config.refine.gap:
        measure_gap(config, out, bars.track("Stage 1: compatibility gap"))


def trained(
    config: Config,
    prepared: Prepared,
    rows: data.RowTable,
    bars: Bars,
    root: Path,
    place: Path = Path(),
    name: str | None = None,
) -> str:
    """Train one method in its place in the run folder `root`; returns the folder of its model. `name` tells it from
    others of its method."""
    run_dir = root / place
    folder, learner = run_dir / "model", config.learner
    phase = f"Stage 2: {name or config.distill.method.value}"
    order = RowOrder(
        len(rows),
        learner.global_batch_size,
        learner.epochs,
        config.run.seed,
        learner.max_steps,
        chat_starts=rows.chat_starts(config.data),
    )
    check_targets(config, rows)
    reference = _reference_trial(config, prepared, rows, bars, root, run_dir)
    encoding = with_turns(config, reference.turns) if reference else config
    encoded, unfit = encode(
        encoding, prepared.folder, bars.over(f"{phase}, rows", rows, len(rows), MANY), prepared.tokens
    )
    with original_model(config, root) as original:
        if rehearsal := config.distill.rehearsal.rows:
            rehearsed = _rehearsal(config, prepared, bars, root, run_dir, len(rows), original)
            encoded.extend(rehearsed.values())
            order = order.with_rehearsal(len(rehearsed), rehearsal, config.distill.rehearsal.every)
        if config.distill.rewordings:
            for row in _reworded(encoding, prepared, rows, bars, run_dir, original):
                encoded.add_wording(row)
    digest = rows_digest(encoded)
    decisive = what_decides(config)
    goal = Trained(order.steps, digest, hashed(decisive | what_selects(config, prepared.validation)))
    is_finished = partial(goal.is_finished, folder, unused(config))
    if config.run.resume and is_finished():
        return str(folder)
    with writing(run_dir):
        run_dir.mkdir(parents=True, exist_ok=True)
    if not (run_dir / "config.yaml").exists():  # One that is there stays until its checkpoint has taken the new one.
        settings.save(config, run_dir / "config.yaml")
    if reference:
        reference.write(run_dir)
    else:
        (run_dir / REFERENCE_FILE).unlink(missing_ok=True)
    (run_dir / "gold_rows.jsonl").unlink(missing_ok=True)
    if unfit:
        data.write_bad_rows(unfit, run_dir / "gold_rows.jsonl")
        tell([f"{len(unfit)} rows keep their gold answer, listed in {run_dir / 'gold_rows.jsonl'}"])
    storage = locate(config, run_dir)
    if not storage.has_any():
        make_key(run_dir)
    key = read_key(run_dir)
    table: list[ray.ObjectRef] = [ray.put(encoded)]
    del encoded
    questions = None
    if config.eval.every:
        chat = load_chat(prepared.folder, config.model)
        questions = make_validation_set(config, chat, prepared.context, prepared.validation)
        table.append(ray.put(questions))
    attach.forget(run_dir)
    pipeline = start_pipeline(config, run_dir, order, prepared.folder, teacher_folder(config, prepared.folder))
    watch = Watch(pipeline, bars, phase, learner.timeout)
    try:
        bars.update(phase, 0, order.steps, "engines start")
        # Clears up after a dead run, so not before the actor's name says that none lives.
        start, step = check_resumable(storage, key, config, order, digest)
        if questions is not None:
            check_continues(config, run_dir, questions, step)
        settings.save(config, run_dir / "config.yaml")
        if not 0 < learner.num_gpus < 1:  # Learners that share GPUs have theirs first, and call it themselves.
            across_restarts(lambda: pipeline.prepare.remote(table, step), config.rollout.timeout + 120)
        # While engines start: a long run's records take minutes to read.
        tell(
            f"{run_dir / file} lacks {count} of the {step} trained steps; put it back, or the report will lack them"
            for file, count in missing_steps(run_dir, step).items()
        )
        task = LearnerTask(
            config=config,
            folder=prepared.folder,
            table=table,
            pipeline=pipeline,
            order=order,
            settings=decisive,
            run_dir=str(run_dir),
            node=ray.get_runtime_context().get_node_id(),
            storage=storage,
            start=start,
            step=step,
            trained=goal,
        )
        with attach.reachable(run_dir), watch.going_on(), finishing(pipeline, order.steps, is_finished):
            train_workers(task, watch)
        if not is_finished():  # One that is there needs no engines any more, whatever became of them.
            error = across_restarts(pipeline.progress.remote, 60)["error"]
            why = error or f"no model of step {order.steps} in {folder}"
            raise RaftError(f"{phase}: {why}; see {run_dir / 'logs'}")
    except (ActorLost, ray.exceptions.RayError, TrainingFailedError) as error:
        cause = str(understood(error) or last_line(root_cause(error)))
        with suppress(ray.exceptions.RayError):  # A learner may have said why it ended the run.
            cause = ray.get(pipeline.stopped.remote(), timeout=30) or cause
        why = f"{'; '.join([*watch.trouble, cause])}; see {run_dir / 'logs'}"
        if not is_finished():
            raise RaftError(f"{phase}: {why}") from error
        tell([f"{phase}: the model is complete, but trackers may lack its last steps: {why}"])
    finally:
        # Rollout and teacher actors belong to the pipeline actor and end with it.
        ray.kill(pipeline)
    tell(chosen_weights({name or config.distill.method.value: described(str(folder))}))
    return str(folder)


def _reference_trial(
    config: Config, prepared: Prepared, rows: data.RowTable, bars: Bars, root: Path, run_dir: Path
) -> ReferenceTrial | None:
    """Returns how well the teacher follows the reference. A training that has begun keeps its earlier result."""
    if not config.shows_reference:
        return None
    chooses = config.teacher.reference is ShowReference.auto
    if has_begun(run_dir):
        stored = read_reference_trial(run_dir)
        if stored or not chooses:
            return stored
    elif config.teacher.reference is ShowReference.template:
        # With nothing to choose, the rate is one of stage 1's measurements of the teacher.
        refine = prepared.scope.of(config).refine
        if not (refine.enabled and refine.gap and rows.fused):
            return None
    bars.update("Trial of the teacher", 0, 1)
    trial = try_references(config, prepared.folder, rows, root)
    bars.update("Trial of the teacher", 1, 1)
    console.print(f"The teacher follows the reference in {plain(trial.describe())}", highlight=False)
    tell(filter(None, [trial.warning()]))
    return trial


def _reworded(
    config: Config, prepared: Prepared, rows: data.RowTable, bars: Bars, run_dir: Path, original: Callable[[], Generate]
) -> Iterator[EncodedRow]:
    """Returns the training rows in the other wordings of their questions."""
    chat = load_chat(prepared.folder, config.model)
    found = training_rewordings(config, chat, rows, run_dir, original, bars.track("Stage 2: rewordings"))
    count = sum(map(len, found.values()))
    console.print(f"Rewordings: {count:,} passed, for {len(found):,} of {len(rows):,} questions", highlight=False)
    return encode_rewordings(config, prepared.folder, rows, found)


def _rehearsal(
    config: Config,
    prepared: Prepared,
    bars: Bars,
    root: Path,
    run_dir: Path,
    first: int,
    original: Callable[[], Generate],
) -> dict[int, EncodedRow]:
    """The rehearsal rows of a training, numbered from `first` on."""
    chat, tokens = load_chat(prepared.folder, config.model), config.distill.rehearsal.max_new_tokens
    prompts, told = rehearsal_prompts(config, chat, prepared.context, root, run_dir, bars.track, original)
    if told:
        console.print(f"Rehearsal: {plain(told)}", highlight=False)
    answers, scored = read_answers(run_dir) if config.keeps_answers else None, not config.uses_replay
    room = {"context": prepared.context, "max_new_tokens": tokens}
    return encode_prompts(prompts, chat, **room, first=first, answers=answers, scored=scored)


def _evaluated(
    config: Config, prepared: Prepared, folders: dict[str, str], failed: dict[str, str], bars: Bars, run_dir: Path
) -> dict[str, Any]:
    """`eval.json` of all models. Those that it has are not measured again; of one that cannot be, or whose training has
    `failed`, it says why."""
    known = measured_before(run_dir, folders)
    if known.keys() == folders.keys() and not failed:
        remove_answers(run_dir, folders)
        return read_evaluation(run_dir / "eval.json")
    start = time.perf_counter()
    failed |= measure(folders, known, config, prepared.test, bars)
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
