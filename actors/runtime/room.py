"""Checks that a run fits on the cluster, and waits for resources that other runs hold or an autoscaler may add.

Between its stages a run frees what the next one takes. So it claims the most that it needs for as long as it lasts:

    free? ── yes ──> claim ──> room for all claims? ── yes ──> run
      ▲  no                           │ no
      └────────── withdraw <──────────┘

Of two runs that claim at once, each sees the other's. Claims are placement groups, as is what an autoscaler is asked
for: Ray removes them with the process that made them, however that ends.
"""

import math
import random
import sys
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import cycle

import ray
from ray.util.placement_group import PlacementGroup, placement_group, placement_group_table, remove_placement_group
from tenacity import Retrying, stop_after_delay, wait_fixed

from actors.runtime.ray_internals import available_resources_per_node
from raft_ray.config import TrainingPlan
from raft_ray.errors import ConfigError
from raft_ray.planning.resources import Processes, gpus_needed, required_resources, stage2

CLAIM = "raft-ray claims"
"""The prefix of the placement group names that record a run's claim. They end with its job id, CPUs and GPUs."""
UNLIMITED_SLOTS = 10**6
"""Stands for an unlimited number of slots on a node, for processes that request no resources."""
AUTOSCALER_REQUEST_SECONDS = 30.0
"""Seconds for which a resource request stays visible to an autoscaler, which polls every five."""


def take_room(needs: list[list[Processes]], *, shared: bool, grows: bool) -> PlacementGroup | None:
    """Checks that each stage in `needs` fits on the cluster, and claims the resources if it is shared.

    Args:
        shared: wait until other runs leave enough free, since unscheduled processes would count as hung.
        grows: also wait for an autoscaler to add missing nodes.

    Returns:
        The placement group that records the claim, or None if the cluster is not shared.

    Raises:
        ConfigError: if a stage cannot fit.
    """
    if not (shared and grows):  # A node that is just joining counts.
        Retrying(stop=stop_after_delay(5 * shared), wait=wait_fixed(0.25), reraise=True)(check_room, needs)
    cpus, gpus = required_resources(needs)
    for look, stage in enumerate(cycle(needs if shared else [])):
        with suppress(ConfigError):
            check_room(needs)
            free = available_resources_per_node().values()
            fits = all(slots(free, one.cpus, one.gpus) >= one.count for stage in needs for one in stage)
            if fits and _holds(ray.available_resources(), cpus, gpus):
                # The claim reserves almost nothing, on the head node, which is never removed. Names must be unique.
                name = f"{CLAIM} {random.random()} {ray.get_runtime_context().get_job_id()} {cpus} {gpus}"
                claim = placement_group([{"node:__internal_head__": 0.001}], name=name)
                if _holds(ray.cluster_resources(), *claimed()):
                    return claim
                remove_placement_group(claim)
        if look == 0:
            print(f"waits until the cluster has {cpus:g} CPUs and {gpus:g} GPUs free", file=sys.stderr)
        ask_for([{"CPU": one.cpus, "GPU": one.gpus} for one in stage for _ in range(one.count)])
        time.sleep(random.uniform(3, 6))
    return None


def slots(nodes: Iterable[Mapping[str, float]], cpus: float, gpus: float) -> int:
    """Returns how many processes, each needing `cpus` and `gpus` on a single node, fit on `nodes`."""
    needs = [(unit, need) for unit, need in (("CPU", cpus), ("GPU", gpus)) if need > 0]
    return sum(
        min((math.floor(node.get(unit, 0.0) / need + 1e-9) for unit, need in needs), default=UNLIMITED_SLOTS)
        for node in nodes
    )


def claimed(*, by_others: bool = False) -> tuple[float, float]:
    """Returns the total CPUs and GPUs that runs on the cluster claim, excluding this run if `by_others` is true."""
    own = ray.get_runtime_context().get_job_id() if by_others else None
    groups = [each["name"] for each in placement_group_table().values() if each["state"] != "REMOVED"]
    claims = [each.split()[-3:] for each in groups if each.startswith(CLAIM)]
    claims = [claim for job, *claim in claims if job != own]
    return sum(float(cpus) for cpus, _ in claims), sum(float(gpus) for _, gpus in claims)


def _holds(have: Mapping[str, float], cpus: float, gpus: float) -> bool:
    return round(have.get("CPU", 0) - cpus, 4) >= 0 and round(have.get("GPU", 0) - gpus, 4) >= 0


def ask_for(bundles: list[dict[str, float]]) -> None:
    """Requests `bundles` from an autoscaler with a placement group, for at most `AUTOSCALER_REQUEST_SECONDS`.

    A `request_resources` call would outlive a killed process, and overwrite other runs' requests.
    """
    if wanted := [bundle for bundle in bundles if any(bundle.values())]:
        asked = placement_group(wanted)
        try:
            ray.wait([asked.ready()], timeout=AUTOSCALER_REQUEST_SECONDS)
        finally:
            remove_placement_group(asked)


def placements() -> set[str]:
    """Returns the ids of this job's placement groups, including removed ones. Their ids end with the job id."""
    job = ray.get_runtime_context().get_job_id()
    return {group for group in placement_group_table() if group.endswith(job)}


def give_back(groups: Iterable[str]) -> None:
    """Remove placement groups by their ids, whether or not they are there still."""
    for group in groups:
        remove_placement_group(PlacementGroup(ray.PlacementGroupID.from_hex(group)))


def lacks_nodes(plan: TrainingPlan) -> bool:
    """Returns whether the live nodes have too few CPUs or GPUs for a training's learners, teachers and vLLM engines."""
    with suppress(ConfigError):
        check_room([stage2(plan)])
        return False
    return True


def check_room(needs: list[list[Processes]], nodes: list[dict[str, float]] | None = None) -> None:
    """Raises `ConfigError` if a stage needs more than the cluster has, or its processes do not fit on the nodes.

    Such processes would wait for ever.

    Args:
        nodes: each node's resources; by default those of the cluster's live nodes.
    """
    nodes = nodes or [node["Resources"] for node in ray.nodes() if node["Alive"]]
    for stage in needs:
        for unit, need, how in (
            ("CPU", required_resources([stage])[0], ""),
            ("GPU", gpus_needed(stage), ", no share of one on two"),
        ):
            if (have := sum(node.get(unit, 0) for node in nodes)) < need:
                raise ConfigError(
                    f"the roles ask for {need:g} {unit}s (refine.actors, rollout.actors, teacher.actors, "
                    f"learner.num_workers times their num_{unit.lower()}s, or a model's in refine.models{how}), the "
                    f"cluster has {have:g}; lower one of these keys or add nodes (see run.wait_for_nodes)"
                )
        for one in stage:
            if (most := slots(nodes, one.cpus, one.gpus)) < one.count:
                whose = (
                    f"the nodes of the cluster have both for {most} of"
                    if most
                    else "no node of the cluster has both for"
                )
                raise ConfigError(
                    f"{one.section}.num_cpus={one.cpus:g} {one.section}.num_gpus={one.gpus:g}: {whose} {one.count} "
                    f"process{'es' * (one.count > 1)}; lower them or add such nodes"
                )
        need = sum(one.count * one.cpus for one in stage if one.gpus)
        if (have := sum(node.get("CPU", 0) for node in nodes if node.get("GPU"))) < round(need, 4):
            raise ConfigError(
                f"the roles on GPUs ask for {need:g} CPUs, and the nodes with GPUs have {have:g}; lower "
                + " or ".join(dict.fromkeys(f"{one.section}.num_cpus" for one in stage if one.gpus))
            )
