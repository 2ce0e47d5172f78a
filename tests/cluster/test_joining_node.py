"""A node that joins the cluster takes the rollout actors that found no place, and runs that wait."""

import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psutil
import pytest
from elastic_runs import every_row_once, raft_ray, running, state_of, wait_for
from nodes import running_nodes
from run_files import lines

from raft_ray.config import Config, settings
from raft_ray.config.scope import Scope
from raft_ray.errors import ConfigError
from raft_ray.planning.resources import Processes

MakeConfig = Callable[..., Config]


@pytest.fixture
def full_cluster(forks: None) -> Iterator[Any]:
    """As many CPUs as one rollout actor, a teacher, a learner and the pipeline actor take."""
    with running_nodes(4) as (cluster, _):
        yield cluster


def kill(actor: str) -> None:
    """End the one process of an actor class, which Ray names so."""
    processes = [one for one in psutil.Process().children(recursive=True) if one.status() != psutil.STATUS_ZOMBIE]
    (process,) = [one for one in processes if one.name().startswith(f"ray::{actor}")]
    process.kill()


def test_an_actor_without_a_place_waits_and_works_on_the_node_that_joins(
    full_cluster: Any, tmp_path: Path, socket_path: Path, make_config: MakeConfig
) -> None:
    """With `max_staleness=4`: while the learner waits at step 1 and at step 9, the actors are 4 steps ahead at most."""
    folder = tmp_path / "run"
    config = make_config(folder, "learner.max_steps=24", "learner.epochs=10", "sync.max_staleness=4")
    trace, events = folder / "trace.jsonl", folder / "events.jsonl"
    with running(config, socket_path, 1, 9) as (thread, at):
        wait_for(at[1].came.is_set, thread)
        room = "1 of 2 wait for room, each takes 1 CPUs"
        answer = raft_ray("scale", str(folder), "--rollouts", "2")
        assert answer.stdout == f"rollout actors: 1 -> 2 (1 now; {room})\n", answer.stderr
        # The teacher's CPU is free for a moment, and stays the teacher's.
        kill("TeacherActor")
        wait_for(lambda: "teacher-0" in events.read_text(), thread)
        at[1].left.set()
        # More rows than had been scored before: the new teacher works.
        wait_for(at[9].came.is_set, thread)
        status = json.loads(raft_ray("status", str(folder), "--json").stdout)
        assert {actor["name"] for actor in status["actors"]} == {"rollout-0", "teacher-0"}
        assert status["waits_for_room"] == room
        full_cluster.add_node(num_cpus=1)
        wait_for(lambda: state_of(folder, "rollout-1").startswith(("waits", "load", "generate")), thread)
    assert '"rollout-1"' in trace.read_text()
    every_row_once(folder, 24)
    ages = [line["staleness_max"] for line in lines(folder / "metrics.jsonl")]
    assert 1 < max(ages) <= 4


def test_what_a_run_has_claimed_is_no_others_though_it_is_free(
    full_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    from ray.util.placement_group import remove_placement_group

    from actors.runtime import room

    looked, ask = threading.Event(), room.ask_for

    def asked(bundles: list[dict[str, float]]) -> None:
        ask(bundles)
        looked.set()

    monkeypatch.setattr(room, "ask_for", asked)
    needs = [[Processes("learner", 3, 1.0, 0.0)]]
    first = room.take_room(needs, shared=True, grows=False)
    with ThreadPoolExecutor() as pool:
        second = pool.submit(room.take_room, needs, shared=True, grows=False)
        assert looked.wait(300)
        early = second.done()
        full_cluster.add_node(num_cpus=2)
        claims = [first, second.result(300)]
    for claim in claims:
        remove_placement_group(claim)
    assert not early


def test_work_on_each_node_outlasts_a_node_and_finds_a_folder_that_is_not_shared(
    full_cluster: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import ray

    from actors.runtime import nodes

    name = (lost := full_cluster.add_node(num_cpus=1)).node_id
    going = nodes.on_each_node(lambda: time.sleep(600 * (ray.get_runtime_context().get_node_id() == name)), 300)
    assert [next(going), next(going)] == [(0, 2), (1, 2)]
    full_cluster.remove_node(lost, allow_graceful=False)
    assert list(going) == [(2, 2)]

    monkeypatch.setattr(nodes, "NFS_DELAY", 0)
    config = settings.load("smoke", [f"run.dir={tmp_path}/run"])
    nodes.check_shared(config, Scope.ALL)
    # This path leads each process into its own working directory.
    monkeypatch.chdir(tmp_path)
    config.run.dir = "/proc/self/cwd/run"
    with pytest.raises(ConfigError, match="does not see this folder"):
        nodes.check_shared(config, Scope.ALL)
