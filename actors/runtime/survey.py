"""Describes the cluster that a run will join, so that the preset `auto` plans for all its nodes."""

from dataclasses import replace

import ray

from actors.runtime.cluster import cluster, is_on_cluster
from actors.runtime.nodes import node_resources, on_each_node
from raft_ray.config import Config
from raft_ray.config.resume import keep_choices
from raft_ray.config.scope import Scope
from raft_ray.system.machine import GIB, Machine, NodeResources, has_cpu_vllm, this_machine

ASSUMED_GPU_GIB = 24
"""The size that is planned with for a GPU which a node declares to Ray, but which CUDA does not show."""


def survey_cluster(config: Config) -> Machine | None:
    """Returns the machine for which the keys of `run.auto` are chosen on a cluster, which it joins for that time.

    Returns None if the run joins no cluster, or has nothing to choose. A resumed run's config gets its stored values.

    Raises:
        RaftError: if the cluster cannot be joined.
    """
    keep_choices(config)
    if not (config.run.auto and is_on_cluster(config.run)):
        return None
    reports: list[tuple[str, Machine, bool]] = []
    with cluster(config, scope=Scope.NONE):
        for _ in on_each_node(_report, 600, reports):
            pass
        offers = node_resources()
    nodes = []
    for node, machine, computes_on_cpu in reports:
        if offer := offers.get(node):  # It may have left meanwhile.
            is_usable = offer.cpus and not (machine.gpus and computes_on_cpu)
            nodes.append((offer if is_usable else replace(offer, gpus=0), machine))
    if unknown := sum(max(0, offer.gpus - len(machine.gpus)) for offer, machine in nodes):
        print(
            f"CUDA does not show {unknown} of the GPUs that nodes declare; the plan assumes {ASSUMED_GPU_GIB} GiB each"
        )
    return as_one_machine(nodes)


def as_one_machine(nodes: list[tuple[NodeResources, Machine]]) -> Machine:
    """Returns a machine with all GPUs that the nodes offer, and the main memory of the smallest node that gets work.

    Ray may put all roles on that node. GPU memory in use is left out, since a run waits for other runs' GPUs.
    """
    working = [node for node in nodes if node[0].gpus] or [node for node in nodes if node[0].cpus] or nodes
    gpus = []
    for offer, machine in working:
        gpus += [*machine.gpus, *[ASSUMED_GPU_GIB * GIB] * offer.gpus][: offer.gpus]
    return Machine(
        memory=min(machine.memory for _, machine in working),
        gpus=sorted(gpus),
        has_bfloat16=all(machine.has_bfloat16 for _, machine in working),
        pins_memory=any(machine.pins_memory for _, machine in working),
        nodes=sorted((offer for offer, _ in nodes), key=lambda offer: (offer.gpus, offer.cpus), reverse=True),
    )


def _report() -> tuple[str, Machine, bool]:
    return ray.get_runtime_context().get_node_id(), this_machine(), has_cpu_vllm()
