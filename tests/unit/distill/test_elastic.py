"""How many rollout actors there are: what the policy wants, and what the cluster has room for."""

import asyncio
import math
from itertools import pairwise
from typing import Any
from unittest.mock import Mock

import pytest
import ray
from hypothesis import given
from hypothesis import strategies as st

from actors.distill import slots as slots_module
from actors.distill.metrics import Metrics
from actors.distill.slots import Growth, free_slots
from actors.runtime.loops import Loops
from actors.runtime.room import UNLIMITED_SLOTS
from raft_ray.config import settings
from raft_ray.distill.elastic import SCARCE, ElasticPolicy, Load, bottleneck


def roles(actors: int, learner_wait: float, rollout_busy: float, teacher_busy: float = 0.1) -> dict[str, Load]:
    """The roles' loads, as shares of their time."""
    return {
        "rollout": Load(actors, rollout_busy, 0.0),
        "teacher": Load(1, teacher_busy, 0.0),
        "learner": Load(1, 1 - learner_wait, learner_wait),
    }


def steps(elastic: ElasticPolicy, actors: int, *, work: float, learner: float, count: int) -> list[int]:
    """Actors after each of `count` steps in which rollouts (`work` actor-seconds) and learners overlap fully."""
    found = []
    for _ in range(count):
        rollout = work / actors
        total = max(rollout, learner)
        actors = elastic.target(actors, roles(actors, (total - learner) / total, rollout / total))
        found.append(actors)
    return found


@given(
    work=st.floats(0.5, 30),
    learner=st.floats(0.5, 4),
    first=st.integers(1, 16),
    least=st.integers(1, 4),
    most=st.integers(4, 16),
)
def test_it_settles_where_learners_no_longer_starve_and_stays_there(
    work: float, learner: float, first: int, least: int, most: int
) -> None:
    elastic = ElasticPolicy(least, most)
    found = steps(elastic, first, work=work, learner=learner, count=90)
    assert all(least <= actors <= most for actors in found)
    assert all(abs(b - a) <= 1 for a, b in pairwise(found))
    assert len(set(found[-20:])) == 1, "it swings"
    enough = math.ceil((1 - SCARCE) * work / learner)
    assert found[-1] >= min(enough, most)


def test_it_grows_while_learners_wait_and_shrinks_while_rollouts_wait_and_watches_some_steps_in_between() -> None:
    assert steps(ElasticPolicy(1, 8, patience=1), 1, work=4, learner=1, count=6)[-1] == 4
    # At three each works two thirds of the time: two would be full.
    assert steps(ElasticPolicy(1, 8, patience=1), 8, work=2, learner=1, count=8)[-1] == 3

    assert steps(ElasticPolicy(1, 8, patience=3), 1, work=8, learner=1, count=7) == [1, 1, 2, 2, 2, 3, 3]


@given(st.integers(2, 9), st.floats(0, 1), st.floats(0, 1), st.floats(0, 1), st.booleans())
def test_it_does_what_the_advice_says(
    actors: int, learner_wait: float, rollout_busy: float, teacher_busy: float, overlap: bool
) -> None:
    loads = roles(actors, learner_wait, rollout_busy, teacher_busy)
    found = bottleneck(loads, overlap=overlap)
    change = ElasticPolicy(1, 10, patience=1).target(actors, loads, overlap=overlap) - actors
    assert (change > 0) == (found.role == "rollout")
    assert (change < 0) == (found.role == "learner" and "rollouts wait" in found.advice)


def test_learners_that_limit_the_run_as_its_teacher_too_are_told_that_this_can_be_given_to_others() -> None:
    loads = {"rollout": Load(1, 0.4, 0.0), "learner": Load(1, 0.97, 0.02, scoring=0.3)}
    found = bottleneck(loads)
    assert found.role == "learner"
    assert "(busy 97%, 30% as the teacher, they wait 2% of the time)" in found.advice
    assert found.advice.endswith("add learner.num_workers or set teacher.place=own.")
    loads["rollout"] = Load(1, 0.95, 0.0)
    loads["learner"] = Load(1, 0.5, 0.5, scoring=0.3)
    found = bottleneck(loads)
    assert found.role == "rollout"
    assert "teacher" not in found.advice


def test_no_actor_is_spare_where_learners_wait_for_all_that_it_does() -> None:
    assert "1 of 8 would do" in bottleneck(roles(8, 0.09, 0.08)).advice
    assert "would do" not in bottleneck(roles(8, 0.09, 0.08), overlap=False).advice


@pytest.mark.parametrize("busy", [0.4, 0.9])
def test_engines_that_sleep_get_no_advice_that_would_be_refused(busy: float) -> None:
    assert bottleneck(roles(1, busy, busy), overlap=False, sleep_mode=True).advice.startswith("The roles take turns")


def test_the_advice_of_a_run_is_of_whole_steps_however_far_the_next_one_is() -> None:
    metrics, config, said = Metrics(Mock()), settings.load("smoke"), []
    for step in range(2):
        metrics.now = lambda at=10.0 * (step + 1): at
        metrics.learned(step, {"wait": 5.0, "forward_backward": 5.0, "total": 10.0})
        metrics.step_done({})
        metrics.now = lambda at=10.0 * (step + 1) + 9: at
        said.append(metrics.advice(config.plan))
    assert said[0] is None
    assert "learners busy 50%" in said[1]


class Group:
    """A placement group that is `placed` once the cluster has room for all of it, which it takes then."""

    def __init__(self, cluster: Cluster, bundles: list[dict[str, float]]) -> None:
        self.cluster, self.size, self.placed = cluster, len(bundles), False

    def wait(self, _: float) -> bool:
        self.placed = self.placed or self.size <= self.cluster.free
        return self.placed


class Cluster:
    """With `slots` for rollout actors, of which `reserved` are for others. `started`: actors, with what was asked for
    when they were."""

    def __init__(self, slots: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.slots, self.reserved, self.wanted = slots, 0, 0
        self.started: list[None] = []
        self.groups: list[Group] = []
        monkeypatch.setattr(slots_module, "RETRY", 0)
        monkeypatch.setattr(slots_module, "free_slots", lambda _, have: self.look(have))
        monkeypatch.setattr(slots_module, "placement_group", self.ask)
        monkeypatch.setattr(slots_module, "remove_placement_group", self.groups.remove)

    @property
    def free(self) -> int:
        return self.slots - len(self.started) - sum(group.size for group in self.groups if group.placed)

    def look(self, have: int) -> tuple[int, int]:
        own = max(0, min(self.free, self.slots - self.reserved - have))
        return own, self.free - own

    def ask(self, bundles: list[dict[str, float]]) -> Group:
        self.groups.append(Group(self, bundles))
        return self.groups[-1]

    def __len__(self) -> int:
        return len(self.started)

    def add(self) -> None:
        self.started.append(None)

    async def comes_to(self, actors: int, asked: int) -> None:
        """Returns when so many actors have started and an autoscaler is asked for so many more slots."""
        while (len(self), sum(group.size for group in self.groups)) != (actors, asked):
            await asyncio.sleep(0)


async def test_two_looks_for_room_at_once_start_no_more_than_fits(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster: Any = Cluster(2, monkeypatch)
    loops = Loops(5)
    growth = Growth(settings.load("smoke").plan, loops, cluster, lambda _: None)
    await asyncio.gather(growth.to(5), growth.to(5))
    assert len(cluster) == 2
    # Learners begin anew while it is looked whether there is room for a third.
    cluster.slots = 3
    late = asyncio.create_task(growth.to(6))
    await asyncio.sleep(0)
    await loops.end()
    await late
    assert len(cluster) == 2


async def test_each_actor_starts_when_there_is_room_for_it_and_an_autoscaler_is_asked_for_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster: Any = Cluster(1, monkeypatch)
    loops = Loops(5)
    growth = Growth(settings.load("smoke").plan, loops, cluster, lambda _: None)
    async with asyncio.timeout(60):
        await growth.to(6)
        await cluster.comes_to(1, asked=5)
        cluster.slots = 2
        await cluster.comes_to(2, asked=4)
        # What others have claimed is no room for these, and the autoscaler must add to it.
        cluster.slots, cluster.reserved = 5, 2
        await cluster.comes_to(3, asked=3 + 2)
        # Room for all at once, which the autoscaler's demand would take.
        cluster.slots = 8
        await cluster.comes_to(6, asked=0)
        await growth.to(7)
        await cluster.comes_to(6, asked=1 + 2)
    await loops.end()
    assert not cluster.groups
    assert loops.error is None


CPU, GPU = "rollout.num_cpus", "rollout.num_gpus"


@pytest.mark.parametrize(
    ("total", "available", "keys", "have", "room", "reserved"),
    [
        # Three CPUs are for teacher, learner and pipeline, though one of them is free at the moment.
        ({"CPU": 8}, {"CPU": 5}, [f"{CPU}=1"], 1, 4, 1),
        ({"CPU": 8}, {"CPU": 5}, [f"{CPU}=1"], 5, 0, 5),
        ({"CPU": 8}, {"CPU": 1}, [f"{CPU}=1"], 1, 1, 0),
        ({"CPU": 8}, {"CPU": 8}, [f"{CPU}=2"], 0, 2, 2),
        ({"CPU": 64, "GPU": 2}, {"CPU": 60, "GPU": 2}, [f"{CPU}=1", f"{GPU}=0.5"], 1, 3, 1),
        ({"CPU": 2}, {}, [f"{CPU}=1"], 1, 0, 0),
        ({"CPU": 8}, {"CPU": 8}, [f"{CPU}=0"], 3, UNLIMITED_SLOTS, 0),
        ({"CPU": 8}, {"CPU": 8}, ["teacher.place=learner", "learner.lora.rank=4"], 0, 6, 2),
        # An actor lies on one node.
        ({"CPU": 8}, [{"CPU": 1}, {"CPU": 3}], [f"{CPU}=2"], 1, 1, 0),
        ({"CPU": 64, "GPU": 2}, [{"CPU": 60}, {"GPU": 2}], [f"{CPU}=1", f"{GPU}=1"], 1, 0, 0),
        # Another run has claimed three CPUs and one GPU.
        ({"CPU": 11}, {"CPU": 8}, [f"{CPU}=1"], 1, 4, 4),
    ],
)
def test_room_is_what_is_free_without_what_the_other_roles_need(
    total: dict[str, float],
    available: dict[str, float] | list[dict[str, float]],
    keys: list[str],
    have: int,
    room: int,
    reserved: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ray, "cluster_resources", lambda: total)
    nodes = available if isinstance(available, list) else [available]
    monkeypatch.setattr(slots_module, "available_resources_per_node", lambda: dict(enumerate(nodes)))
    monkeypatch.setattr(slots_module, "claimed", lambda by_others: (3.0, 1.0) if total["CPU"] == 11 else (0.0, 0.0))
    assert free_slots(settings.load("raft", ["data.train=unused.jsonl", *keys]).plan, have) == (room, reserved)


def test_a_phase_of_a_step_takes_what_its_busiest_actor_worked() -> None:
    metrics = Metrics(Mock())
    for who, seconds in (("rollout-0", 2.0), ("rollout-1", 3.0), ("rollout-0", 2.0)):
        metrics.worked(7, "rollout", who, seconds)
    assert metrics.phases(7) == {"rollout": 4.0}
    assert not metrics.work


def test_it_goes_to_the_nearest_bound_at_once() -> None:
    assert [ElasticPolicy(2, 4).target(n, roles(n, 0.0, 1.0)) for n in (1, 9)] == [2, 4]
