"""Holds a run's folder, its cluster and its progress bars for as long as its stages work."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain
from pathlib import Path

from actors.distill.checkpoint import newest_kept
from actors.distill.storage import check_storage
from actors.distill.trackers import check_node
from actors.engine.support import check_packages
from actors.runtime.cluster import cluster, here, is_on_cluster, notices_logged, own_tmp
from actors.runtime.downloads import fetch_weights, models_of
from actors.runtime.memory_kills import memory_kills_told
from actors.runtime.nodes import check_shared, cluster_machine
from actors.runtime.progress import Bars
from actors.runtime.terminal import console, tell
from raft_ray import data
from raft_ray.checks.preflight import Prepared
from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.config.refine import SELF
from raft_ray.config.scope import Scope
from raft_ray.config.streams import training_label
from raft_ray.documents.store import keep_copy
from raft_ray.errors import ConfigError
from raft_ray.models import source
from raft_ray.models.locations import teacher_folder
from raft_ray.planning.memory import check_engine_memory, check_memory, object_store_bytes
from raft_ray.runs.current_stage import noting_stage
from raft_ray.runs.folders import check_run_dir, is_new, saved
from raft_ray.runs.lock import locked
from raft_ray.runs.model_contents import record_models
from raft_ray.runs.records import write_event
from raft_ray.system.machine import Machine, this_machine
from raft_ray.system.printable import plain
from raft_ray.system.timeline import timed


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
    if what or refines or any(one.plan.uses_engines for one, _ in trainings):  # A training alone may have no engines.
        check_packages(prepared.folder, config.model)
    # A preset brings test questions of its own, which say nothing of other training rows.
    questions = config.data.test or "questions from that table"
    tested = f", tested on {plain(questions)}" if refines and trainings and prepared.test else ""
    what = what or f"[bold]{training_label(shown(config.distill))}[/] on {rows}{tested}"
    model = f"model {plain(source(config.model))} in {config.model.dtype.value}"
    planned = [one for one, _ in trainings] if prepared.train else []
    store_bytes = 0
    on_cluster = is_on_cluster(config.run)
    if planned and not on_cluster:
        _check_memory(planned, prepared, this_machine())
        store_bytes = max(object_store_bytes(one, prepared.folder, prepared.counts) for one in planned)
    running_now = scope.of(config)
    generates = running_now.eval.enabled or (running_now.refine.enabled and SELF in config.refine.local_models)
    if generates and not (planned or on_cluster):
        check_engine_memory(running_now, prepared.folder, this_machine())
    if trainings:
        check_storage(config.run)
    with locked(run_dir, console.print):
        # Check again under the lock: another driver may have used the folder since the first check.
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
            with cluster(*configs, scope=scope, store_bytes=store_bytes), own_tmp(run_dir):
                bars.update("Ray starts", 1, 1)
                if trainings and on_cluster:
                    check_shared(config, scope)
                if generates and on_cluster and not planned:
                    check_engine_memory(running_now, prepared.folder, cluster_machine())
                if planned and on_cluster:
                    _check_memory(planned, prepared, cluster_machine())
                needed = list(chain.from_iterable(models_of(each, scope) for each in configs))
                fetch_weights(needed, bars)
                check_node(one for one, _ in trainings)
                with saved(config, run_dir), prepared.tables.stored(run_dir), notices_logged(run_dir):
                    record_models(run_dir, (name for name, _ in needed))
                    keep_copy(prepared.tables, run_dir)
                    if Scope.TRAIN in scope:
                        prepared.corrections.store(run_dir)
                    data.write_bad_rows(prepared.train.bad, run_dir / "bad_rows.jsonl")
                    if bad := len(prepared.train.bad):
                        tell([f"left out: {bad} of the rows, listed in {run_dir / 'bad_rows.jsonl'}"])
                    with noting_stage(run_dir) as bars.on_update, memory_kills_told(run_dir):
                        yield bars, run_dir


@timed("plans the memory")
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
