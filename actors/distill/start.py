"""The start of a training's processes: the pipeline actor, which is given how to make rollout and teacher actors, and
the learners, Ray Train's workers."""

import math
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import ray
from ray.train import CheckpointConfig, ScalingConfig, TrainingFailedError
from ray.train.torch import TorchTrainer
from ray.train.v2.api.callback import UserCallback
from tenacity import retry, retry_if_exception_type, stop_after_delay, wait_fixed

from actors.distill.learner import train_loop
from actors.distill.learner_task import LearnerTask, TableRefs
from actors.distill.pipeline import PipelineActor
from actors.distill.rollout import RolloutActor
from actors.distill.storage import read_key
from actors.distill.teacher_actor import TeacherActor
from actors.runtime import attach
from actors.runtime.cluster import actor_options, is_local, is_up, named, on_node, role_options
from actors.runtime.process_group import ProcessGroupConfig
from actors.runtime.ray_internals import (
    PlacementGroupCleanerCallback,
    WorkerGroupCallback,
    WorkerGroupStartupFailedError,
    WorkerGroupStartupTimeoutError,
)
from actors.runtime.remote import ActorLost, StartFailed, across_restarts, first_failure, gist, last_line
from actors.runtime.room import give_back, placements
from actors.runtime.watch import SILENCE, Watch
from raft_ray.config import TrainingPlan
from raft_ray.distill.order import RowOrder
from raft_ray.errors import RaftError
from raft_ray.models.locations import teacher_folders
from raft_ray.runs.trackers import Trackers
from raft_ray.runs.trackers.followed import PATIENCE, PER_STEP

HEALTH_VARIABLE = "RAY_TRAIN_WORKER_HEALTH_CHECK_TIMEOUT_S"
PLACING = 60
"""Seconds that Ray Train spends on one attempt to schedule the learners."""


def start_pipeline(
    plan: TrainingPlan, run_dir: Path, order: RowOrder, folder: str, trackers: Callable[[], Trackers]
) -> Any:
    """Starts the pipeline actor, named after its run folder, and returns its handle.

    Args:
        folder: the original model's folder.
        trackers: opens the run's experiment trackers, in the actor's process.

    Raises:
        RaftError: if another run is training in `run_dir`.
    """
    node = ray.get_runtime_context().get_node_id()
    # On many clusters the head node offers no CPUs.
    offers = any(each["NodeID"] == node and each["Resources"].get("CPU") for each in ray.nodes())
    actor = ray.remote(PipelineActor).options(
        **actor_options(num_cpus=int(offers and plan.uses_engines), num_gpus=0, threads=1),
        **on_node(node),
        name=attach.actor_name(run_dir),
        namespace=attach.NAMESPACE,
        max_restarts=plan.learner.max_restarts,
    )

    folders = teacher_folders(plan, folder)

    def make(role: str, table: list[ray.ObjectRef], name: str) -> Any:
        options, rows = role_options(plan, role) | named(name), TableRefs(*table).rows
        if role == "teacher":
            teachers: Any = ray.remote(TeacherActor).options(**options)
            return teachers.remote(plan, folder, rows, name, str(run_dir), folders)
        if plan.sync.in_flight:
            options["max_concurrency"] = 2  # weights come in while a rollout batch is being written
        rollouts: Any = ray.remote(RolloutActor).options(**options)
        return rollouts.remote(plan, folder, rows, name, str(run_dir))

    # A driver that was killed leaves its actor for a moment; the name is free when Ray has ended it.
    taken = retry(
        retry=retry_if_exception_type(ValueError), wait=wait_fixed(1), stop=stop_after_delay(30), reraise=True
    )
    try:
        return taken(actor.remote)(plan, order, str(run_dir), make, trackers)
    except ValueError as error:
        raise RaftError(f"run.dir={run_dir}: another run trains there; end it, or choose another --run-dir") from error


@contextmanager
def finishing(pipeline: Any, steps: int, is_finished: Callable[[], bool]) -> Iterator[None]:
    """Makes the pipeline actor flush its records and send trackers the outcome, however the block ends.

    Args:
        steps: the training's total number of steps.
        is_finished: returns whether the model is complete.
    """
    try:
        yield
    except (KeyboardInterrupt, Exception) as error:
        if is_up():  # The actor may be what has failed: wait as long as it waits for trackers, not for its answer.
            outcome = "interrupted" if isinstance(error, KeyboardInterrupt) else "failed"
            ray.wait([pipeline.finish.remote("finished" if is_finished() else outcome)], timeout=PATIENCE + 5)
        raise
    across_restarts(partial(pipeline.finish.remote, "finished" if is_finished() else "failed"), 120 + PER_STEP * steps)


class TellFailure(UserCallback):
    """Reports why learners failed to the pipeline actor, so that a failure does not recur unexplained.

    It runs in Ray Train's controller, the only process that learns the cause.
    """

    def __init__(self, pipeline: Any) -> None:
        self._pipeline = pipeline

    def after_exception(self, run_context: Any, worker_exceptions: dict[int, Exception]) -> None:
        """Sends the pipeline actor a one-line summary of why the training workers failed.

        If that actor is restarting, the call waits for it, and so do the new workers.
        """
        if cause := first_failure(worker_exceptions):
            with suppress(ray.exceptions.RayError):  # They meet the same error.
                across_restarts(partial(self._pipeline.learners_failed.remote, cause), SILENCE)


class LeaveFailedStart(WorkerGroupCallback):
    """A Ray Train callback that makes `fit` raise if workers fail to start, so that the caller can start new ones.

    Ray Train gives up after most of them. It retries the others as often as it retries scheduling, possibly for ever,
    and keeps the dead group's resources.
    """

    @contextmanager
    def on_worker_group_start(self) -> Iterator[None]:
        try:
            yield
        except WorkerGroupStartupFailedError as error:
            raise error.__cause__ or error from None


def train_workers(task: LearnerTask, watch: Watch) -> None:
    """Run the learners to the end of training. Raises `TrainingFailedError` or `ActorLost` when restarts are used up,
    and `ActorLost` when there is no room or Ray Train's controller dies."""
    learner = task.plan.learner
    for restarts in range(learner.max_restarts, -1, -1):
        try:
            with _learner_group(task, watch, restarts) as trainer:
                trainer.fit()
            return
        except StartFailed as error:
            if not restarts:
                raise ActorLost(f"{error}; learner.max_restarts={learner.max_restarts} is used up") from error
            across_restarts(partial(task.pipeline.notice.remote, f"{error}; the learners start again"), SILENCE)
        task = replace(task, start=task.storage.recover(learner.keep, read_key(Path(task.run_dir))))


@contextmanager
def _giving_back(await_checkpoint: Callable[[], None]) -> Iterator[None]:
    """Free the learners' resources however the block fails, since the job may go on with another training; after an
    interrupt once they have written their checkpoint."""
    held = placements()
    try:
        yield
    except (KeyboardInterrupt, Exception) as error:
        if is_up():  # A cluster that was joined may have got the signal as well.
            if isinstance(error, KeyboardInterrupt):
                await_checkpoint()
            give_back(placements() - held)
        raise


@contextmanager
def _learner_group(task: LearnerTask, watch: Watch, restarts: int) -> Iterator[TorchTrainer]:
    """Yields Ray Train's trainer, whose `fit` runs `train_loop` on the learners and restarts them `restarts` times.

    Raises:
        StartFailed: if a learner fails during start-up.
    """
    learner = task.plan.learner
    controllers = []

    class Trainer(TorchTrainer):
        def _register_sigint_handler(self, controller: Any) -> None:
            """Ctrl-C stays with the command line: Ray Train's handler outlives the training and swallows it."""
            controllers.append(controller)
            watch.controlled_by(controller)

        def _create_default_callbacks(self) -> list[Any]:
            """Returns Ray Train's default callbacks without the placement group cleaner.

            The cleaner frees the learners' resources if the controller dies, but queries the dashboard of the machine's
            latest `ray start` cluster. A different cluster reports the controller dead; one that is gone or has no
            dashboard delays the end of each training by 12 s.
            """
            usual = super()._create_default_callbacks()  # type: ignore[misc]
            return [callback for callback in usual if not isinstance(callback, PlacementGroupCleanerCallback)]

    # Ray's own annotations name the classes of Train v1; at run time these are v2's, which have more fields.
    v2: Any = ray.train

    options = role_options(task.plan, "learner")
    resources = {"CPU": learner.num_cpus} | ({"GPU": learner.num_gpus} if learner.num_gpus else {})
    # The driver owns this folder, since it outlives Ray Train's controller.
    folder = tempfile.TemporaryDirectory(prefix="raft-ray-group-")
    group = ProcessGroupConfig(
        backend="nccl" if learner.num_gpus else "gloo",
        timeout_s=max(1, math.ceil(learner.timeout)),
        folder=folder.name if is_local() else None,
    )
    # Ray Train would try without end to place learners for which there is no room any more.
    tries = -1 if task.plan.waits_for_nodes else math.ceil(learner.timeout / PLACING)
    trainer = Trainer(
        train_loop,
        train_loop_config={"task": task},
        torch_config=group,
        scaling_config=ScalingConfig(
            num_workers=learner.num_workers,
            use_gpu=learner.num_gpus > 0,
            resources_per_worker=resources,
            placement_strategy="PACK",
        ),
        run_config=v2.RunConfig(
            name=task.storage.name,
            storage_path=task.storage.path,
            failure_config=v2.FailureConfig(max_failures=restarts, controller_failure_limit=tries),
            callbacks=[TellFailure(task.pipeline), LeaveFailedStart()],
            checkpoint_config=CheckpointConfig(num_to_keep=learner.keep),
            worker_runtime_env=options["runtime_env"],
        ),
    )
    # A learner that does not answer for so long is replaced; by default after ten minutes. Ray Train takes the limit
    # from the environment, where what the user has set counts.
    if not (given := HEALTH_VARIABLE in os.environ):
        os.environ[HEALTH_VARIABLE] = f"{min(learner.timeout, SILENCE):g}"
    try:
        with _giving_back(partial(watch.await_checkpoint, task.storage.steps, task.checkpoint_grace)):
            yield trainer
    except ray.exceptions.RayActorError as error:
        # What happens to learners comes as an error of Ray Train's own.
        raise ActorLost(f"Ray Train's controller died ({gist(error)}); go on with --resume") from error
    except TrainingFailedError as error:
        if isinstance(cause := getattr(error, "controller_failure", None), ray.exceptions.RayError):
            why = last_line(cause) if isinstance(cause, ray.exceptions.RayTaskError) else gist(cause)
            raise StartFailed(f"a learner failed while starting: {why}") from error
        if not isinstance(cause, WorkerGroupStartupTimeoutError):
            raise
        raise ActorLost(
            f"no room for learner.num_workers={learner.num_workers}, for over learner.timeout={learner.timeout:g} s "
            "in all; add nodes or have fewer, and go on with --resume (run.wait_for_nodes=true waits for an autoscaler)"
        ) from error
    finally:
        folder.cleanup()
        if not given:
            del os.environ[HEALTH_VARIABLE]
        # A reference cycle keeps the trainer and its controller alive, which would leak a process per training.
        for controller in controllers:
            ray.kill(controller)
