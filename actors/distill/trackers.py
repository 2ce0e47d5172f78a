"""Checks the trackers before training, and sends them the evaluations afterwards, outside the pipeline actor.

Both run as a task on the driver's node, whose processes have the environment that the pipeline actor has.
"""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import ray

from actors.runtime.cluster import actor_options, here, log_to_file, on_node
from actors.runtime.remote import get_task, last_line, root_cause
from raft_ray.config import Config, Tracker
from raft_ray.evaluate.measures import tracked_scores
from raft_ray.runs.records import steps_done, track_evaluation, write_event
from raft_ray.runs.trackers import check_trackers
from raft_ray.runs.trackers.followed import PER_STEP

LIMIT = 120.0
"""The timeout in seconds for starting a task, and the extra time for each training whose evaluation is sent."""


def check_node(configs: Iterable[Config]) -> None:
    """Refuse trackers that cannot work in Ray's processes on this node. Raises `ConfigError`."""
    trackers = {tracker for config in configs for tracker in config.run.trackers} - {Tracker.tensorboard}
    if trackers:
        where = f" (checked in Ray's processes on {here()}: start Ray there with it)"
        ref = _task(check_trackers).remote(sorted(trackers), where)
        get_task(ref, LIMIT, f"the check of run.trackers on {here()}")


def track_evaluations(
    trainings: Mapping[str, tuple[Config, Path]], methods: Mapping[str, Any], run_dir: Path
) -> list[str]:
    """Sends each training's evaluation to its trackers. A failing tracker does not stop the run.

    `methods` is that key of `eval.json`, and `trainings` maps its names to configs and run folders. Returns a message
    for each failure. A tracker's failure is also written to the training's `events.jsonl`.
    """
    tracked = [
        (config, folder, methods[name], methods.get("base"))
        for name, (config, folder) in trainings.items()
        if config.run.trackers and name in methods
    ]
    if not tracked:
        return []
    ref = _task(_track).remote(run_dir, tracked)
    try:
        limit = LIMIT + sum(LIMIT + PER_STEP * steps_done(folder) for _, folder, _, _ in tracked)
        return get_task(ref, limit, "the task that tracks evaluations")
    # A tracking error must not fail a run whose models are already trained and evaluated.
    except Exception as error:
        return [f"evaluations are not in the trackers: {last_line(root_cause(error))}"]


def _track(run_dir: Path, tracked: list[tuple[Config, Path, Any, Any]]) -> list[str]:
    log_to_file(run_dir, "trackers")
    failures = []
    for config, folder, scores, base in tracked:
        for text in track_evaluation(config, folder, tracked_scores(scores), tracked_scores(base or {})):
            write_event(folder, "notice", "tracker", here(), text)
            failures.append(text)
    return failures


def _task(work: Any) -> Any:
    options = actor_options(num_cpus=0, num_gpus=0, threads=1)
    # With max_calls=1 the worker exits after the task, which also ends a hung client.
    return ray.remote(max_calls=1)(work).options(**options, **on_node(), max_retries=0)
