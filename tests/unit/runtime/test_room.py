"""Room on a cluster that others use or an autoscaler makes larger; no Ray started."""

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
import ray

from actors.runtime import cluster, room
from actors.runtime.room import CLAIM, claimed
from raft_ray.config import settings
from raft_ray.errors import ConfigError
from raft_ray.planning.resources import Processes

FULL, EMPTY = {"CPU": 8.0}, {"CPU": 1.0}


@pytest.fixture
def claims(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Names of the placement groups that Ray has."""
    names: list[str] = []

    def make(_: Any, name: str) -> str:
        names.append(name)
        return name

    monkeypatch.setattr(room, "placement_group", make)
    monkeypatch.setattr(room, "remove_placement_group", names.remove)
    monkeypatch.setattr(
        room, "placement_group_table", lambda: {name: {"name": name, "state": "CREATED"} for name in names}
    )
    return names


@pytest.mark.parametrize(
    ("total", "free", "others"),
    [
        (FULL, EMPTY, []),
        # Between two stages, when nothing is taken.
        (FULL, FULL, [f"{CLAIM} 0.5 01000000 5.0 0.0"]),
        ({}, {}, []),
    ],
)
def test_a_run_waits_for_room_and_claims_it(
    total: dict[str, float],
    free: dict[str, float],
    others: list[str],
    claims: list[str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    has, asked = {"total": total, "free": free}, list[Any]()
    claims += [*others, "of somebody else"]

    def later(_: float) -> None:
        assert [name for name in claims if name.startswith(CLAIM)] == others
        if len(asked) > 8:
            has.update(total=FULL, free=FULL)
            claims.clear()

    monkeypatch.setattr(room, "ask_for", asked.extend)
    monkeypatch.setattr(room.time, "sleep", later)
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray, "get_runtime_context", lambda: SimpleNamespace(get_job_id=lambda: "02000000"))
    monkeypatch.setattr(ray, "nodes", lambda: [{"Alive": True, "Resources": has["total"]}])
    monkeypatch.setattr(ray, "cluster_resources", lambda: has["total"])
    monkeypatch.setattr(ray, "available_resources", lambda: has["free"])
    monkeypatch.setattr(room, "available_resources_per_node", lambda: {"node": has["free"]})

    keys = ["run.ray_address=auto", f"run.wait_for_nodes={str(not total).lower()}"]
    claim: Any = cluster.start(settings.load("smoke", keys))

    assert claims == [claim]
    assert claim.startswith(CLAIM)
    assert claim.endswith(" 4.0 0.0")
    claims.append(f"{CLAIM} 0.5 01000000 5.0 2.5")
    assert (claimed(), claimed(by_others=True)) == ((9.0, 2.5), (5.0, 2.5))
    assert {"CPU": 1.0, "GPU": 0.0} in asked
    assert capsys.readouterr().err == "waits until the cluster has 4 CPUs and 0 GPUs free\n"


@pytest.mark.parametrize(
    ("nodes", "refused"),
    [
        ([{"CPU": 8.0, "GPU": 2.0}], None),
        ([{"CPU": 8.0}], "the roles ask for 2 GPUs"),
        # In sum there is enough.
        ([{"CPU": 4.0}, {"CPU": 4.0, "GPU": 1.0}, {"GPU": 1.0}], "have both for 1 of 2 processes; "),
        ([{"CPU": 3.0, "GPU": 2.0}, {"CPU": 5.0}], "have both for 1 of 2 processes; "),
    ],
)
def test_processes_that_find_no_node_for_each_are_refused(nodes: list[dict[str, float]], refused: str | None) -> None:
    stage = [Processes("learner", 2, 2.0, 1.0), Processes("pipeline", 1, 1.0, 0.0)]
    with pytest.raises(ConfigError, match=refused) if refused else nullcontext():
        room.check_room([stage], nodes)


def test_cpus_of_a_node_without_gpus_are_none_for_roles_on_gpus() -> None:
    stage = [Processes("rollout", 4, 8.0, 1.0), Processes("learner", 4, 8.0, 1.0)]
    room.check_room([stage], [{"CPU": 64, "GPU": 8}])
    with pytest.raises(ConfigError, match=r"64 CPUs, .* have 48; lower rollout\.num_cpus or learner\.num_cpus$"):
        room.check_room([stage], [{"CPU": 32}, {"CPU": 48, "GPU": 8}])
