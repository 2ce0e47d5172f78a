"""The comparison: every method on the same data and seeds, evaluated on the same questions. Runs in the driver.

```
stage 1, once ──> for each seed, for each point of the grid: sft, sdft, opd, raft, ..., then fapm, wise (of another row)
                  ──> evaluation: the base and every model ──> each row's point ──> compare.json, .csv, .md, .html
          seeds beyond `compare.grid_seeds`, at these points alone <──┘
```

A row that changes stage 1 refines anew, with what models wrote before out of the same cache. A training that fails is
recorded and the others go on; a resumed comparison tries it again, and takes finished trainings and evaluations as
they are. A finished training keeps its model and loses its checkpoints.
"""

import re
import shutil
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from actors.distill.storage import locate
from actors.distill.trackers import track_evaluations
from actors.evaluate.evaluation import measure, recorded
from actors.evaluate.new_wordings import with_new_wordings, with_stored_wordings
from actors.evaluate.results import check_inputs, measured_before, write_evaluation
from actors.question_stage import write_questions
from actors.run import refined_rows
from actors.run_context import running
from actors.runtime.cluster import actor_options, use_threads
from actors.runtime.progress import Bars
from actors.runtime.remote import run_task, timeout_of
from actors.runtime.terminal import console, tell
from actors.settle import checked_plan, final_config
from actors.stage2 import train_method
from raft_ray.checks.notes import rounded_models
from raft_ray.checks.preflight import Prepared, drop_missing_nli
from raft_ray.compare.derived import derive_folder, interpolate, prune
from raft_ray.compare.findings import findings
from raft_ray.compare.output import write_comparison
from raft_ray.compare.plan import (
    DERIVED,
    FAPM,
    WISE,
    Training,
    at_points,
    by_seeds,
    check_given,
    inherited,
    left_out,
    main_row,
    plan,
    same_trainings,
    unused_settings_notice,
)
from raft_ray.compat.old_evaluations import has_frames
from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.config.resume import check_same_run
from raft_ray.config.scope import Scope
from raft_ray.data import RowTable
from raft_ray.data.run_tables import RunTables
from raft_ray.errors import RaftError
from raft_ray.evaluate.comparison import BASE, summarise_methods
from raft_ray.evaluate.points import ONLY, Block, Grid, choose_points, reported, split_questions
from raft_ray.evaluate.questions import load_questions
from raft_ray.models import source, weights_folder
from raft_ray.report.details import chosen_weights, unscored
from raft_ray.report.inputs import Run, at, read_metrics
from raft_ray.report.model_card import add_card_scores
from raft_ray.report.words import in_order, method_label, shown_name
from raft_ray.runs.records import has_begun, read_evaluations
from raft_ray.storage.files import writing
from raft_ray.system.printable import plain

MODELS_PER_EVALUATION = 8
"""The number of models that are evaluated with one start of the vLLM engine."""


def compare(config: Config, *, tables: RunTables | None = None) -> Path:
    """Trains and evaluates the fine-tuning methods in the config's `compare` section on the same data.

    Returns the path of the report, `compare.html`. Raises `RaftError` if no method could be trained and evaluated, or
    if the main method failed.
    """
    run_dir = Path(config.run.dir).absolute()
    scope = Scope.ALL if config.compare.methods else Scope.EVALUATE
    config, tables = write_questions(config, scope, tables)
    config = final_config(config, scope, tables=tables, compares=True)
    tell(drop_missing_nli([config], scope))  # Before the rows copy the config.
    trainings = plan(config, run_dir)
    own = {each.name: (each.config, each.folder) for each in trainings if each.config}
    configs = [each for each, _ in own.values()]
    tell(drop_missing_nli(configs, scope))
    for each, folder in own.values() if config.run.resume else []:
        if has_begun(folder):
            check_same_run(each, folder, longer=False)
    # The config's own method may not be among those compared, and then the data need not have its target answers.
    first = replace(configs[0], run=config.run) if configs else config
    prepared = checked_plan(first, Scope.ALL if configs else Scope.EVALUATE, configs, tables)
    check_given(config, prepared.folder)
    prepared.notes.extend(rounded_models(config.model, *(each.given for each in trainings if each.given)))
    prepared = with_stored_wordings(prepared, run_dir)
    check_inputs(config, prepared.test)
    names = plain(", ".join(dict.fromkeys(training.row for training in trainings)))
    trained_on = f" on {len(prepared.train)} rows of {plain(config.data.train)}" if configs else ""
    tested_on = f", tested on {plain(config.data.test or 'questions from the table')}" if prepared.test else ""
    what = f"comparison of [bold]{names}[/]{trained_on}{tested_on}"
    several = len({(each.row, each.point) for each in trainings}) > len({each.row for each in trainings})
    split = partial(split_questions, share=config.compare.validation, seed=config.run.seed)
    if several:  # A share that cannot work is refused before the trainings.
        split(len(load_questions(config, prepared.test).domain))
    with running(config, prepared, what, [*own.values()]) as (bars, run_dir):
        known = _measured_before(trainings, prepared.folder, run_dir)
        if rest := left_out(config.compare):
            console.print(f"not in compare.methods, so not trained: {plain(', '.join(rest))}", highlight=False)
        if lost := unused_settings_notice(config, configs):
            console.print(plain(lost), highlight=False)
        shared = inherited(config, trainings)
        tell([*(f"{what}: {names}" for what, names in shared.items()), *same_trainings(trainings)])
        refines = any(one.config and not one.refines and one.config.refine.enabled for one in trainings)
        rows = refined_rows(config, prepared, bars, run_dir) if refines else prepared.train
        work = _Work(config, prepared, bars, run_dir, rows, known)
        trainings, later = by_seeds(trainings, config.compare)
        grid = work.done(trainings)
        asked = len(at(work.known[BASE], "domain.correct") or [])
        validation, others = split(asked) if several else ([], [])
        chosen = choose_points(grid, validation)
        if further := at_points(later, chosen):
            trainings += further
            grid = work.done(trainings)
            # A row of which no model could be evaluated before may have one that another row was derived from.
            chosen = choose_points(grid, validation) | chosen
        for name, (method, folder) in own.items():
            add_card_scores(method, folder, work.evaluated.get(BASE), work.evaluated.get(name))
        tell(track_evaluations(own, work.evaluated, run_dir))
    if validation:
        grid = reported(grid, others)
    main, facts = main_row(config), _facts(config, asked, len(validation)) | shared
    main = next((row for row in grid if row == main), main)  # The grid's names carry their labels.
    comparison = summarise_methods(grid, chosen, main=main, validation=len(validation))
    run = _first_trainings(main, [each for each in trainings if each.name in work.evaluated], grid, chosen, run_dir)
    page = write_comparison(run, comparison, work.failed, facts, work.evaluated)
    for line in [*findings(comparison, work.failed), *chosen_weights(work.evaluated), *unscored(work.evaluated)]:
        console.print(plain(line), highlight=False)
    if main not in grid:
        raise RaftError(f"{main} failed, which this comparison is about; {page} has the others, and why")
    return page


@dataclass
class _Work:
    """Trains and evaluates the models of a comparison, and holds the results so far."""

    config: Config
    prepared: Prepared
    bars: Bars
    run_dir: Path
    rows: RowTable
    known: dict[str, Block]
    """The `methods` part of `eval.json`, including earlier results for methods that this comparison leaves out."""
    failed: dict[str, str] = field(default_factory=dict)
    """Failure messages by training name, or by comparison row if the row's stage 1 failed."""
    rows_of: dict[str, RowTable | None] = field(default_factory=dict)
    """The refined data of each comparison row that runs its own stage 1; None if that failed."""

    def __post_init__(self) -> None:
        self.folders = {BASE: self.prepared.folder}

    @property
    def evaluated(self) -> dict[str, Block]:
        """The scores in `eval.json` of each model that this comparison has evaluated, by the model's name."""
        return {name: block for name, block in self.known.items() if name in self.folders}

    def done(self, trainings: list[Training]) -> Grid:
        """Trains and evaluates the models that are still missing.

        Returns:
            The evaluations of all seeds by comparison row and grid point, including the base model's.

        Raises:
            RaftError: if every training has failed.
        """
        for number, training in enumerate(trainings):
            self.bars.update("All trainings", number, len(trainings), training.name)
            if training.name not in self.folders | self.failed:
                self._train(training)
        self.bars.update("All trainings", len(trainings), len(trainings))
        self._evaluate()
        blocks = self.evaluated
        grid: dict[str, dict[str, list[Block]]] = {}
        for training in trainings:
            if training.name in blocks:
                block = blocks[training.name] | {"training": _time_of(training.source or training)}
                row = shown_name(training.row, shown(training.config))
                grid.setdefault(row, {}).setdefault(training.point, []).append(block)
        if not grid:
            raise RaftError(f"no method could be compared: {'; '.join(f'{k}: {v}' for k, v in self.failed.items())}")
        return {BASE: {ONLY: [blocks[BASE]]}} | grid

    def _train(self, training: Training) -> None:
        row, config = training.row, training.config
        if config and training.refines and row not in self.rows_of:  # Beside the main rows, to share their cache.
            self.rows_of[row] = None
            with recorded(row, self.failed, self.bars):
                own = replace(config, run=self.config.run)  # Stage 1 has one seed, whatever those of trainings.
                self.rows_of[row] = refined_rows(own, self.prepared, self.bars, self.run_dir, f"refined-{row}")
        rows = self.rows_of.get(row, self.rows)
        if rows is not None:
            with recorded(training.name, self.failed, self.bars):
                self.folders[training.name] = self._model(training, rows)

    def _model(self, training: Training, rows: RowTable) -> str:
        """Returns the folder of one compared model, after training it on `rows` if necessary.

        A FAPM or WiSE model is computed from another model's weights instead. A user-supplied model is taken as it is.
        """
        config = training.config
        if training.given:
            return training.given
        if config is None:
            return self._derive(training)
        folder = train_method(config, self.prepared, rows, self.bars, self.run_dir, training.folder, training.name)
        try:
            # A checkpoint is four times the model's size; with a grid and seeds they would fill the disk.
            locate(config, training.folder).clear()
        except RaftError as error:
            console.print(f"[yellow]{plain(training.name)}[/]: its checkpoints stay: {plain(error)}", highlight=False)
        return folder

    def _derive(self, training: Training) -> str:
        """Prunes (FAPM) or interpolates (WiSE) another training's model, and returns the new model's folder."""
        config, out, source = self.config, training.model, training.source
        assert source is not None
        does = DERIVED[training.row]
        if source.name not in self.folders:
            raise RaftError(f"{training.row} {does} the model of {source.row}, which failed")
        if out.exists():
            return str(out)
        self.bars.update(f"{training.name}: {does}", 0, 1)
        training.folder.mkdir(parents=True, exist_ok=True)
        options = actor_options(num_cpus=config.teacher.num_cpus, num_gpus=0, threads=config.teacher.threads)
        rule: Any = partial(prune, sparsity=config.compare.sparsity)
        if training.alpha is not None:
            rule = partial(interpolate, alpha=training.alpha)
        work = partial(_derive, self.prepared.folder, config, str(source.model), str(out), rule)
        run_task(work, options, timeout_of(config, "teacher"), f"{training.name} (a Ray task)")
        self.bars.update(f"{training.name}: {does}", 1, 1)
        return str(out)

    def _evaluate(self) -> None:
        """Evaluates the remaining models in groups. Writes `eval.json` after each, so that results survive an
        interrupt.
        """
        missing = [name for name in self.folders if name not in self.known and name not in self.failed]
        if self.failed:  # Its model may have been measured before.
            self._write()
        if len(self.folders) == 1:  # The base alone is no comparison, and may take an hour.
            return
        if missing:
            trainings = [Path(folder).parent for name, folder in self.folders.items() if name != BASE]
            self.prepared = with_new_wordings(self.config, self.prepared, trainings, self.bars, self.run_dir)
        for start in range(0, len(missing), MODELS_PER_EVALUATION):
            some = {name: self.folders[name] for name in (BASE, *missing[start : start + MODELS_PER_EVALUATION])}
            test, train, earlier = self.prepared.test, self.prepared.train, self.prepared.earlier
            self.failed |= measure(some, self.known, self.config, test, self.bars, train, earlier if train else None)
            self._write()

    def _write(self) -> None:
        if self.known:
            write_evaluation(self.run_dir, self.config, self.prepared.test, self.known, main=main_row(self.config))


def _measured_before(trainings: list[Training], base: str, run_dir: Path) -> dict[str, Block]:
    """Returns the results in `eval.json` that are still valid: their model exists and has not changed.

    Deletes derived models that have no valid result, since they may come from another source model or sparsity.
    """
    folders = {each.name: each.given or str(each.model) for each in trainings if each.given or each.model.exists()}
    blocks = measured_before(run_dir, {BASE: base, **folders})
    if has_frames(blocks) and len(folders) < len(trainings):
        return {}  # The models that are still to be trained will be asked other questions.
    for training in trainings:
        if training.name not in folders:
            blocks.pop(training.name, None)
        if training.config and training.name not in blocks:
            # Also drop the results of models derived from this one, even if this comparison leaves them out.
            derived = [training.derived(row).name for row in DERIVED]
            blocks = {name: one for name, one in blocks.items() if re.sub("[,/]alpha=[^/]*", "", name) not in derived}
        if training.source and not {training.name, training.source.name} <= blocks.keys():
            shutil.rmtree(training.folder, ignore_errors=True)
            blocks.pop(training.name, None)
    return blocks


def _time_of(training: Training) -> dict[str, float] | None:
    """Returns the summed duration of a training's optimizer steps as `seconds`, or None if none are recorded."""
    steps = [at(step, "seconds.total") for step in read_metrics(training.folder / "metrics.jsonl")]
    return {"seconds": sum(steps)} if steps and None not in steps else None


def _first_trainings(main: str, trainings: list[Training], grid: Grid, chosen: dict[str, str], run_dir: Path) -> Run:
    """Collects each compared method's training metrics and scores for the report.

    They come from the method's first seed, with the hyperparameter combination that `chosen` names for it.

    Args:
        trainings: the trainings that were evaluated.
    """
    folders = {each.row: each.folder for each in reversed(trainings) if chosen[each.row] == each.point}
    metrics = {name: found for name in in_order(folders) if (found := read_metrics(folders[name] / "metrics.jsonl"))}
    meanwhile = {name: found for name in metrics if (found := read_evaluations(folders[name]))}
    blocks = {name: grid[name][chosen[name]][0] for name in in_order(grid)}
    return Run(run_dir, main, None, metrics, evaluations=meanwhile, evaluation=blocks)


def _derive(base: str, config: Config, tuned: str, out: str, rule: Any) -> None:
    use_threads(config.teacher.threads)
    original = weights_folder(base, config.model)
    with writing(out):
        derive_folder(original, tuned, out, rule)


def _facts(config: Config, asked: int, validation: int) -> dict[str, str]:
    facts = {
        "main row": main_row(config),
        "model": shown(source(config.model)),
        "precision": config.model.dtype.value,
        "test questions": str(asked - validation),
    }
    if not config.compare.methods:  # Nothing was trained.
        return facts
    facts["data"] = ", ".join(shown(config.data.sources))
    facts["seeds"] = ", ".join(map(str, config.compare.seeds))
    of = f"of {method_label(config.compare.source)}"
    if FAPM in config.compare.methods:
        facts[method_label(FAPM)] = f"{of}, sparsity {config.compare.sparsity:g}"
    if WISE in config.compare.methods:
        facts[method_label(WISE)] = f"{of}, α {', '.join(f'{alpha:g}' for alpha in config.compare.alphas)}"
    if config.compare.grid:
        if (whole := config.compare.grid_seeds) and whole < len(config.compare.seeds):
            facts["seeds"] += f" ({', '.join(map(str, config.compare.seeds[:whole]))} for the whole grid)"
        facts["grid"] = "; ".join(f"{key} {', '.join(map(str, values))}" for key, values in config.compare.grid.items())
    if validation:
        facts["validation questions"] = str(validation)
    return facts
