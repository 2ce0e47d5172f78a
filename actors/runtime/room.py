"""Room on a cluster: what it cannot hold is refused, and what others hold or an autoscaler may add is waited for.

Between its stages a run frees what the next one takes. So it claims the most that it needs for as long as it lasts:

    free? ── yes ──> claim ──> room for all claims? ── yes ──> run
      ▲  no                           │ no
      └────────── withdraw <──────────┘

Of two runs that claim at once, each sees the other's. Claims are placement groups, as is what an autoscaler is asked
for: Ray removes them with the process that made them, however that ends.
"""

from __future__ import annotations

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
from raft_ray.config import Config
from raft_ray.errors import ConfigError
from raft_ray.planning.resources import Processes, gpus_needed, required_resources, stage2

CLAIM = "raft-ray claims"
"""Begins the name of a claim, which ends with Ray's id of the run's driver, and the CPUs and GPUs that it is for."""
PLENTY = 10**6
"""Slots on a node for processes that ask for nothing."""
ASKED = 30.0
"""Seconds that an autoscaler is shown what is missing; it looks every five."""


def take_room(needs: list[list[Processes]], *, shared: bool, grows: bool) -> PlacementGroup | None:
    """Refuse stages that the cluster cannot hold. In one that is `shared`, wait until others have left room, since
    processes that found none would count as hung, and return the run's claim. Where it `grows`, nodes that are missing
    are waited for, too. Raises `ConfigError`."""
    if not (shared and grows):  # A node that is just joining counts.
        Retrying(stop=stop_after_delay(5 * shared), wait=wait_fixed(0.25), reraise=True)(check_room, needs)
    cpus, gpus = required_resources(needs)
    for look, stage in enumerate(cycle(needs if shared else [])):
        with suppress(ConfigError):
            check_room(needs)
            free = available_resources_per_node().values()
            fits = all(slots(free, one.cpus, one.gpus) >= one.count for stage in needs for one in stage)
            if fits and _holds(ray.available_resources(), cpus, gpus):
                # Takes next to nothing, on the node that no autoscaler removes. Ray has each name once.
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
    """For how many processes that take so much, each on one node, the nodes have room."""
    needs = [(unit, need) for unit, need in (("CPU", cpus), ("GPU", gpus)) if need > 0]
    return sum(
        min((math.floor(node.get(unit, 0.0) / need + 1e-9) for unit, need in needs), default=PLENTY) for node in nodes
    )


def claimed(*, by_others: bool = False) -> tuple[float, float]:
    """CPUs and GPUs that runs on the cluster claim together. `by_others`: without this process's run."""
    own = ray.get_runtime_context().get_job_id() if by_others else None
    groups = [each["name"] for each in placement_group_table().values() if each["state"] != "REMOVED"]
    claims = [each.split()[-3:] for each in groups if each.startswith(CLAIM)]
    claims = [claim for job, *claim in claims if job != own]
    return sum(float(cpus) for cpus, _ in claims), sum(float(gpus) for _, gpus in claims)


def _holds(have: Mapping[str, float], cpus: float, gpus: float) -> bool:
    return round(have.get("CPU", 0) - cpus, 4) >= 0 and round(have.get("GPU", 0) - gpus, 4) >= 0


def ask_for(bundles: list[dict[str, float]]) -> None:
    """Show an autoscaler what is missing, until there has been room for all of it or `ASKED` seconds are over. What
    `request_resources` asks for would stay when this process is killed, and replace what others ask for."""
    if wanted := [bundle for bundle in bundles if any(bundle.values())]:
        asked = placement_group(wanted)
        try:
            ray.wait([asked.ready()], timeout=ASKED)
        finally:
            remove_placement_group(asked)


def placements() -> set[str]:
    """The ids of this job's placement groups, which end with the job's; also of those that were given up."""
    job = ray.get_runtime_context().get_job_id()
    return {group for group in placement_group_table() if group.endswith(job)}


def give_back(groups: Iterable[str]) -> None:
    """Remove placement groups by their ids, whether or not they are there still."""
    for group in groups:
        remove_placement_group(PlacementGroup(ray.PlacementGroupID.from_hex(group)))


def lacks_nodes(config: Config) -> bool:
    """Whether the nodes that are alive are too few for the roles of stage 2."""
    with suppress(ConfigError):
        check_room([stage2(config)])
        return False
    return True


def check_room(needs: list[list[Processes]], nodes: list[dict[str, float]] | None = None) -> None:
    """Refuse stages that are more than all nodes have, and processes that find no node for each: they wait in vain.
    `nodes`: what each has; by default those of the cluster. Raises `ConfigError`."""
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
