"""A local Ray: closed to whoever has no token, refused when it cannot hold the roles, and what it says of a start."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest
import ray
from listening import open_to_others

from actors.runtime import cluster
from actors.runtime.remote import StartFailed, within
from raft_ray.config import Config
from raft_ray.errors import ConfigError


@pytest.mark.usefixtures("ray_cluster")
def test_a_local_ray_has_no_dashboard_and_answers_nobody_without_the_token() -> None:
    assert not ray._private.worker.global_worker.node.webui_url
    assert not cluster.is_open(ray.get_runtime_context().gcs_address)


JOINS_AN_OPEN_CLUSTER = """
import os, subprocess, sys
from ray.cluster_utils import Cluster

node = {"num_cpus": 8, "include_dashboard": False}
head = Cluster(initialize_head=True, head_node_args=node, enable_token_auth=False)
joins = "from actors.runtime import cluster; cluster.start(cluster.Config())"
client = os.environ | {"RAY_ADDRESS": head.address}
subprocess.run([sys.executable, "-c", joins], env=client, check=True, timeout=200)
"""


def test_a_cluster_that_lets_anybody_in_is_named():
    environment = os.environ | {"RAY_AUTH_MODE": "disabled", "RAY_enable_worker_prestart": "0"}
    environment["RAY_prestart_worker_first_driver"] = "0"
    command = [sys.executable, "-c", JOINS_AN_OPEN_CLUSTER]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    assert "asks for no token, so whoever reaches it can run code" in done.stderr


@pytest.mark.usefixtures("ray_cluster")
def test_a_local_ray_listens_to_this_machine_alone_and_its_token_is_the_users_alone() -> None:
    assert open_to_others(psutil.Process()) == []
    assert (Path.home() / ".ray" / "auth_token").stat().st_mode & 0o077 == 0


@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize(
    ("key", "value", "message"),
    [("actors", 40, "the roles ask for 43 CPUs"), ("num_gpus", 2.0, "the roles ask for 2 GPUs")],
)
def test_roles_that_the_cluster_cannot_hold_are_refused_by_name(key: str, value: float, message: str) -> None:
    config = Config()
    setattr(config.rollout, key, value)
    with pytest.raises(ConfigError, match=f"{message}.*rollout.actors.*the cluster has"):
        cluster.start(config)
    with pytest.raises(ConfigError, match=message):
        cluster.start(Config(), config)


@pytest.mark.usefixtures("ray_cluster")
def test_an_actor_whose_start_raises_is_told_from_one_that_dies() -> None:
    class Broken:
        def __init__(self) -> None:
            raise RuntimeError("no such option")

        def ready(self) -> None:
            pass

    async def start() -> None:
        actor: Any = ray.remote(Broken).options(num_cpus=0).remote()
        await within(actor.ready.remote(), 300, "rollout-0", "starting")

    with pytest.raises(StartFailed, match=r"^rollout-0 failed while starting: RuntimeError: no such option$"):
        asyncio.run(start())


def test_gpus_that_this_machine_lacks_are_refused_before_a_local_ray_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(cluster, "loopback", lambda: pytest.fail("Ray starts"))
    # The other modules' Ray goes on.
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    config = Config()
    config.rollout.num_gpus = 200.0
    with pytest.raises(ConfigError, match=r"the roles ask for 200 GPUs.*rollout.actors.*the cluster has"):
        cluster.start(config)


def test_a_local_ray_without_authentication_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    with pytest.raises(ConfigError, match="RAY_AUTH_MODE=disabled: a local Ray starts only with token"):
        cluster.start(Config())
