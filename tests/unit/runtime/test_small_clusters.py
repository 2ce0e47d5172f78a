"""Clusters with few CPUs, and without a shared file system. No Ray is started."""

import os

import pytest

from actors.runtime import nodes
from actors.runtime.room import check_room
from raft_ray.config import settings
from raft_ray.errors import ConfigError
from raft_ray.planning.resources import share_cpus, stages
from raft_ray.system.machine import NodeResources


@pytest.mark.parametrize("cpus", [2, 3, 4])
@pytest.mark.parametrize("preset", ["smoke", "demo", "raft", "opd", "sft", "auto"])
def test_a_preset_fits_a_cluster_with_two_cpus_or_more(preset, cpus):
    config = settings.load(preset, ["data.train=rows.csv"])
    share_cpus([config], cpus)

    check_room(list(stages(config)), [{"CPU": cpus}])
    assert (config.learner.num_cpus == 1) == (cpus == 4 or preset == "sft")


@pytest.mark.parametrize("key", ["rollout.actors=2", "learner.num_cpus=2"])
def test_the_cpus_that_a_user_asks_for_are_not_lowered(key):
    config = settings.load("smoke", [key])
    share_cpus([config], 2)

    assert config == settings.load("smoke", [key])


@pytest.mark.parametrize("key", ["run.dir", "run.storage"])
def test_a_learners_node_that_does_not_see_the_checkpoints_folder_is_refused(key, tmp_path, monkeypatch):
    visited = []

    def on_each_node(work, timeout, nodes):
        visited.extend(nodes)
        yield work()

    monkeypatch.setattr(nodes, "on_each_node", on_each_node)
    monkeypatch.setattr(nodes, "node_resources", lambda: {"head": NodeResources(0, 0), "worker": NodeResources(4, 0)})
    monkeypatch.setattr(nodes, "NFS_DELAY", 0)
    config = settings.load("smoke", [f"{key}={tmp_path}", "eval.enabled=false"])
    nodes.check_shared_checkpoints(config, tmp_path)
    with monkeypatch.context() as elsewhere:
        elsewhere.setattr(os.path, "exists", lambda path: False)
        with pytest.raises(ConfigError, match=f"^{key}=.* does not see this folder, to which learners write"):
            nodes.check_shared_checkpoints(config, tmp_path)

    assert (visited, list(tmp_path.iterdir())) == (["worker"] * 2, [])
