"""Runs stage 2 of one method from the driver: starts the pipeline and the learners, and reports how they ended."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import ray
from ray.train import TrainingFailedError

from actors.distill.checkpoint import check_resumable
from actors.distill.damping_task import training_bases
from actors.distill.evaluations import check_continues
from actors.distill.learner_task import LearnerTask
from actors.distill.probes import probed_versions
from actors.distill.start import finishing, start_pipeline, train_workers
from actors.distill.storage import locate, make_key, read_key
from actors.evaluate.results import described
from actors.runtime import attach
from actors.runtime.cluster import here, is_on_cluster
from actors.runtime.freed_memory import release_freed_memory
from actors.runtime.nodes import cluster_machine
from actors.runtime.progress import Bars
from actors.runtime.remote import ActorLost, across_restarts, as_raft_error, last_line, root_cause
from actors.runtime.terminal import console, tell
from actors.runtime.watch import Watch
from actors.synthesis.written_texts import synthesise
from actors.training_rows import encode_rows_and_texts
from raft_ray import data
from raft_ray.checks.preflight import Prepared
from raft_ray.config import Config, SyncConfig, TrainingPlan, plan_training, settings
from raft_ray.config.streams import Stream
from raft_ray.config.sync_choice import fastest_sync
from raft_ray.config.usage import unused
from raft_ray.distill.order import RowOrder
from raft_ray.errors import RaftError
from raft_ray.evaluate.questions import taught_table
from raft_ray.evaluate.validation import ValidationSet, make_validation_set
from raft_ray.models import load_chat, split
from raft_ray.models.entailment import unload_nli_models
from raft_ray.models.locations import teacher_folder
from raft_ray.models.prompts import rows_digest
from raft_ray.planning.memory import checkpoint_bytes, with_fitting_adapter
from raft_ray.planning.parameter_counts import KnownCounts
from raft_ray.report.details import chosen_weights
from raft_ray.report.model_card import write_card
from raft_ray.runs.measured_rate import discard_measured_rate
from raft_ray.runs.records import missing_steps, write_event
from raft_ray.runs.time_left import forecast
from raft_ray.runs.trackers import Trackers
from raft_ray.runs.trained import Trained
from raft_ray.runs.training_inputs import selection_inputs, training_inputs
from raft_ray.storage.files import writing
from raft_ray.storage.hashing import hashed
from raft_ray.synthesis.interface import Synthesis
from raft_ray.system.machine import this_machine
from raft_ray.system.printable import plain
from raft_ray.system.timeline import timed


def train_method(
    config: Config,
    prepared: Prepared,
    rows: data.RowTable,
    bars: Bars,
    root: Path,
    place: Path = Path(),
    name: str | None = None,
) -> str:
    """Has a method's texts written, and trains it. The arguments and the result are those of `train_student`."""
    with timed("has the texts written"):
        texts = synthesise(config, prepared, rows, bars, root, root / place)
    return train_student(prepared, texts, bars, root, place, name)


def train_student(
    prepared: Prepared, texts: Synthesis, bars: Bars, root: Path, place: Path = Path(), name: str | None = None
) -> str:
    """Trains on the rows and texts of `texts` by its config, and returns the model's folder.

    A resumed run that has its model already is not trained again.

    Args:
        root: the run folder.
        place: the training's own folder, relative to `root`.
        name: the name under which progress is shown; by default the method's.

    Raises:
        RaftError: if the training ends without its model.
    """
    config, run_dir = texts.config, root / place
    name = name or config.distill.method.value
    phase = f"Stage 2: {name}"
    with timed("encodes the rows"):
        made = encode_rows_and_texts(prepared, texts, bars, root, run_dir, phase)
    inputs = training_inputs(config)
    selection = selection_inputs(config.eval, prepared.validation)
    goal = Trained(made.order.steps, rows_digest(made.encoded), hashed(inputs | selection))
    training = _Training(
        config, prepared.folder, prepared.counts, run_dir, made.order, made.streams, inputs, goal, bars, phase
    )
    if config.run.resume and training.is_finished():
        training.write_cards()  # The run may have ended right after the export.
        return str(training.model)

    with writing(run_dir):
        run_dir.mkdir(parents=True, exist_ok=True)
    if not (run_dir / "config.yaml").exists():  # An existing one stays until the checkpoint has accepted the new one.
        settings.save(config, run_dir / "config.yaml")
    made.write_records(run_dir)
    unload_nli_models()  # The damping that follows is the peak of a large model's memory.
    release_freed_memory()
    if config.distill.damping.rank:
        with timed("has the damping's bases computed"):
            training.bases = ray.put(
                training_bases(config.plan, prepared.folder, made.encoded, made.streams, run_dir, bars)
            )
    discard_measured_rate(run_dir, is_measured=config.learner.measure_lr)
    training.forecast = partial(forecast, prepared.scope.of(config))
    rows_ref = ray.put(made.encoded)
    del made
    release_freed_memory()
    questions = None
    if config.eval.every:
        chat = load_chat(prepared.folder, config.model)
        table = taught_table(config.data, texts.rows, prepared.earlier.rows)
        questions = make_validation_set(config, chat, prepared.context, prepared.validation, table)
        questions = replace(questions, may_keep_original=place == Path())
    with timed("has the model trained and written"):
        training.train(rows_ref, questions)
    training.write_cards()
    tell(chosen_weights({name: described(str(training.model))}))
    return str(training.model)


class _SyncUnproven(RaftError):
    """Training failed in its first steps, so the automatically chosen weight sync may be the cause."""


@dataclass
class _Training:
    config: Config
    """The config as it is stored, in which `sync` may say `auto`."""
    original: str
    counts: KnownCounts
    run_dir: Path
    order: RowOrder
    streams: list[Stream]
    inputs: dict[str, Any]
    goal: Trained
    bars: Bars
    phase: str
    bases: ray.ObjectRef | None = None
    forecast: Callable[[int, int, float], list[str]] | None = None

    @property
    def model(self) -> Path:
        return self.run_dir / "model"

    def is_finished(self) -> bool:
        return self.goal.is_finished(self.model, unused(self.config))

    def write_cards(self) -> None:
        for folder in (self.model, self.run_dir / "adapter"):
            write_card(self.config, folder)

    def train(self, rows_ref: ray.ObjectRef, questions: ValidationSet | None) -> None:
        """Trains the model, sending weights to the vLLM engines by the fastest transport that the config allows.

        If that fails in the first steps, training starts again with the safe choices for the `auto` keys of `sync`.
        """
        table = [rows_ref] if questions is None else [rows_ref, ray.put(questions)]
        fallback = self.config.sync.fallback
        for sync in self._syncs():
            try:
                with self._attempt(sync, table, questions) as (task, watch):
                    self._start_actors(task)
                    with attach.reachable(self.run_dir), watch.going_on(), self._finishing(task):
                        train_workers(task, watch)
                return
            except _SyncUnproven as error:
                notice = f"the training failed with {_keys(sync)}, and starts again with {_keys(fallback)}: {error}"
                tell([notice])
                write_event(self.run_dir, "changed", "driver", here(), notice)

    def _syncs(self) -> list[SyncConfig]:
        """Returns the ways of sending weights to try: the fastest, and the safe one if that is another."""
        config, on_cluster = self.config, is_on_cluster(self.config.run)
        if config.plan.takes_turns and config.rollout.num_gpus:
            machine = cluster_machine() if on_cluster else this_machine()
            config = with_fitting_adapter(config, self.original, teacher_folder(config, self.original), machine)
        fastest = fastest_sync(config, continues_adapter=split(self.original)[1] is not None, on_cluster=on_cluster)
        if fastest == self.config.sync.fallback:
            return [fastest]
        console.print(f"Weights reach the engines by {plain(_keys(fastest))}", highlight=False)
        return [fastest, self.config.sync.fallback]

    @contextmanager
    def _attempt(
        self, sync: SyncConfig, table: list[ray.ObjectRef], questions: ValidationSet | None
    ) -> Iterator[tuple[LearnerTask, Watch]]:
        """Runs the pipeline actor during the block, and raises `RaftError` if the block ends without the model."""
        config = replace(self.config, sync=sync)
        plan = plan_training(config, self.streams)
        attach.forget(self.run_dir)
        trackers = partial(Trackers, config, self.run_dir)
        pipeline = start_pipeline(plan, self.run_dir, self.order, self.original, trackers)
        try:
            self.bars.update(self.phase, 0, self.order.steps, "engines start")
            task = self._task(config, plan, pipeline, table, questions)
            watch = Watch(pipeline, self.bars, self.phase, config.learner.timeout, self.forecast)
            try:
                yield task, watch
                failure = self._missing_model(pipeline)
            except (ActorLost, ray.exceptions.RayError, TrainingFailedError) as error:
                failure = self._failure(error, pipeline, watch)
            if failure:
                proven_at = task.step + probed_versions(plan) + sync.max_staleness + 1
                if task.may_fall_back and watch.step <= proven_at:
                    raise _SyncUnproven(failure)
                raise RaftError(f"{self.phase}: {failure}")
        finally:
            # Rollout and teacher actors belong to the pipeline actor and end with it.
            ray.kill(pipeline)

    @timed("prepares the learners' task")
    def _task(
        self,
        config: Config,
        plan: TrainingPlan,
        pipeline: Any,
        table: list[ray.ObjectRef],
        questions: ValidationSet | None,
    ) -> LearnerTask:
        """Builds the learners' task, including the checkpoint to resume from.

        This deletes a dead run's leftovers, so the pipeline actor must already hold the run's name, which proves that
        no other run is alive.
        """
        storage = locate(config, self.run_dir)
        if not storage.has_any():
            make_key(self.run_dir)
        start, step = check_resumable(storage, read_key(self.run_dir), self.config, self.order, self.goal.rows)
        if questions is not None:
            check_continues(config.eval, self.run_dir, questions, step)
        settings.save(self.config, self.run_dir / "config.yaml")
        return LearnerTask(
            plan=plan,
            folder=self.original,
            table=table,
            pipeline=pipeline,
            order=self.order,
            settings=self.inputs,
            run_dir=str(self.run_dir),
            node=ray.get_runtime_context().get_node_id(),
            storage=storage,
            start=start,
            step=step,
            trained=self.goal,
            checkpoint_bytes=checkpoint_bytes(config, self.original, self.counts),
            may_fall_back=config.sync != self.config.sync.fallback,
            bases=self.bases,
        )

    def _start_actors(self, task: LearnerTask) -> None:
        """Has the pipeline start its engines and teachers, and checks the run's records meanwhile."""
        if not task.plan.places_learners_first:  # Otherwise the learners call it themselves.
            prepare = partial(task.pipeline.prepare.remote, task.table, task.step)
            across_restarts(prepare, task.plan.rollout.timeout + 120)
        for file, count in missing_steps(self.run_dir, task.step).items():  # A long run's take minutes to read.
            lacks = f"{self.run_dir / file} lacks {count} of the {task.step} trained steps"
            tell([f"{lacks}; put it back, or the report will lack them"])

    def _finishing(self, task: LearnerTask) -> AbstractContextManager[None]:
        return finishing(task.pipeline, self.order.steps, self.is_finished)

    def _missing_model(self, pipeline: Any) -> str | None:
        """Returns why the learners have ended without the model, or None if it is complete."""
        if self.is_finished():  # A finished model needs no engines any more, whatever became of them.
            return None
        reason = across_restarts(pipeline.progress.remote, 60)["error"]
        return f"{reason or f'no model of step {self.order.steps} in {self.model}'}; see {self.run_dir / 'logs'}"

    def _failure(self, error: Exception, pipeline: Any, watch: Watch) -> str | None:
        """Returns the reason behind `error`, or None if the model is complete in spite of it."""
        cause = str(as_raft_error(error) or last_line(root_cause(error)))
        with suppress(ray.exceptions.RayError):  # A learner may have said why it ended the run.
            cause = ray.get(pipeline.stopped.remote(), timeout=30) or cause
        reason = "; ".join([*watch.trouble, cause, f"see {self.run_dir / 'logs'}"])
        if not self.is_finished():
            return reason
        tell([f"{self.phase}: the model is complete, but trackers may lack its last steps: {reason}"])
        return None


def _keys(sync: SyncConfig) -> str:
    return f"sync.backend={sync.backend} sync.adapter={sync.adapter}"
