"""Runs a function or check once on each cluster node that may get work."""

import os
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import ray

from actors.runtime.cluster import here, on_node
from raft_ray.config import Config
from raft_ray.config.choices import plans_for_nodes
from raft_ray.config.scope import Scope
from raft_ray.errors import ConfigError
from raft_ray.models import base_folder, source
from raft_ray.runs.folders import local_storage
from raft_ray.runs.lock import LOCK
from raft_ray.storage.files import writing
from raft_ray.system.machine import Machine, NodeResources, this_machine

NFS_DELAY = 60.0
"""Seconds for which NFS may hide a new file from other nodes."""


def on_each_node(
    work: Callable[[], object], timeout: float, results: list[Any] | None = None, nodes: set[str] | None = None
) -> Iterator[tuple[int, int]]:
    """Runs `work` on `nodes`, by default this node and every node with CPUs, and yields (nodes done, total nodes).

    Return values are appended to `results`. A node that is lost meanwhile counts as done. Errors of `work` propagate,
    and Ray's error is raised if no node finishes for `timeout` seconds.
    """
    if nodes is None:
        nodes = {node["NodeID"] for node in ray.nodes() if node["Alive"] and node["Resources"].get("CPU")}
        nodes.add(ray.get_runtime_context().get_node_id())
    task = ray.remote(num_cpus=0)(lambda: work())  # Ray takes no `partial`.
    left = {task.options(**on_node(node)).remote(): node for node in nodes}
    while left:
        yield len(nodes) - len(left), len(nodes)
        ready, late = ray.wait(list(left), timeout=timeout)
        node = left.pop(call := (ready or late)[0])
        try:
            value = ray.get(call, timeout=1)
            if results is not None:
                results.append(value)
        except ray.exceptions.RayError:
            if any(each["NodeID"] == node and each["Alive"] for each in ray.nodes()):
                raise
    yield len(nodes), len(nodes)


def cluster_machine() -> Machine:
    """Returns the cluster as one machine, with the memory of all nodes and every GPU as large as the largest.

    Ray decides where a role runs, so a plan for this machine refuses only a run that fits in no placement.
    """
    machines: list[Machine] = []
    for _ in on_each_node(this_machine, 600, machines):
        pass
    gpus = [size for machine in machines for size in machine.gpus]
    return Machine(
        sum(machine.memory for machine in machines),
        [max(gpus) for _ in gpus],
        pins_memory=all(machine.pins_memory for machine in machines),
        nodes=list(node_resources().values()),
    )


def node_resources() -> dict[str, NodeResources]:
    """Returns the CPUs and GPUs that each live node offers, by its id."""
    offers = {node["NodeID"]: node["Resources"] for node in ray.nodes() if node["Alive"]}
    return {node: NodeResources(offer.get("CPU", 0), int(offer.get("GPU", 0))) for node, offer in offers.items()}


def check_shared(config: Config, scope: Scope) -> None:
    """Raises `ConfigError` if a cluster node cannot see a folder that a training or its evaluation would need there.

    These are the run folder, the folder of checkpoints, and a local model's folder. The first two need not exist yet.
    """
    run_dir, storage = f"run.dir={config.run.dir}", config.run.storage
    if Scope.EVALUATE in scope and config.eval.enabled:
        problem = (
            "from which evaluation loads the trained model; name one that all nodes share, or set eval.enabled=false "
            "and a bucket as run.storage"
        )
        _check_writes_show(Path(config.run.dir), run_dir, problem, None)
    nodes = _learners_nodes(config)
    if folder := Path(config.run.dir) if storage is None else local_storage(storage):
        problem = "to which learners write checkpoints; name a folder that all nodes share, or a bucket, as run.storage"
        _check_writes_show(folder, run_dir if storage is None else f"run.storage={storage}", problem, nodes)
    if (model := Path(base_folder(source(config.model)))).is_dir():
        problem = "from which learners load the model; copy it there, or name one that all nodes share"
        _check_seen(model.absolute(), f"model.path={config.model.path}", problem, nodes)


def _learners_nodes(config: Config) -> set[str]:
    """Returns the nodes with room for a learner. Until the learners are placed, GPUs are taken to be theirs."""
    learner, offers = config.learner, node_resources()
    gpus = learner.num_gpus
    is_unplaced = "learner.num_gpus" in config.run.auto and plans_for_nodes(config.run)
    if is_unplaced and any(offer.gpus for offer in offers.values()):
        gpus = gpus or 1
    return {node for node, offer in offers.items() if offer.cpus >= learner.num_cpus and offer.gpus >= gpus}


def _check_writes_show(folder: Path, where: str, problem: str, nodes: set[str] | None) -> None:
    """Checks that `nodes` see a new file in `folder`, or in the nearest folder above it that exists."""
    existing = next(each for each in (folder.absolute(), *folder.absolute().parents) if each.is_dir())
    with writing(where):
        descriptor, mark = tempfile.mkstemp(dir=existing, prefix=f"{LOCK}.")
        os.close(descriptor)
    try:
        _check_seen(Path(mark), where, problem, nodes)
    finally:
        os.unlink(mark)


def _check_seen(path: Path, where: str, problem: str, nodes: set[str] | None) -> None:
    for _ in on_each_node(partial(_see, path, NFS_DELAY, where, problem), 600, nodes=nodes):
        pass


def _see(file: Path, seconds: float, where: str, problem: str) -> None:
    deadline = time.monotonic() + seconds
    while not os.path.exists(file):
        if time.monotonic() > deadline:
            raise ConfigError(f"{where}: {here()} does not see this folder, {problem}")
        time.sleep(1)
