"""Clusters with few CPUs, and without a shared file system. No Ray is started."""

import os
from contextlib import nullcontext
from pathlib import Path

import pytest

from actors.question_stage import write_questions
from actors.runtime import cluster, nodes
from actors.runtime.room import check_room
from actors.synthesis import document_rows
from raft_ray.config import settings
from raft_ray.config.scope import Scope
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


@pytest.fixture
def visited(monkeypatch):
    """The nodes that were asked, of a head without CPUs, a node with CPUs, and a node with a GPU."""
    asked = []

    def on_each_node(work, timeout, nodes):
        asked.append(nodes)
        yield work()

    offers = {"head": NodeResources(0, 0), "cpu": NodeResources(4, 0), "gpu": NodeResources(4, 1)}
    monkeypatch.setattr(nodes, "on_each_node", on_each_node)
    monkeypatch.setattr(nodes, "node_resources", lambda: offers)
    monkeypatch.setattr(nodes, "NFS_DELAY", 0)
    return asked


def hide(folder, monkeypatch):
    exists = os.path.exists
    monkeypatch.setattr(os.path, "exists", lambda path: exists(path) and not Path(path).is_relative_to(folder))


@pytest.mark.parametrize("key", ["run.dir", "run.storage", "model.path"])
def test_a_learners_node_that_does_not_see_a_folder_is_refused(key, visited, workspace, monkeypatch):
    (folder := workspace / "unshared").mkdir()
    config = settings.load("smoke", [f"{key}={folder}", "eval.enabled=false"])
    nodes.check_shared(config, Scope.ALL)
    hide(folder, monkeypatch)
    with pytest.raises(ConfigError, match=f"^{key}=.* does not see this folder"):
        nodes.check_shared(config, Scope.ALL)

    assert all(asked == {"cpu", "gpu"} for asked in visited)
    assert list(workspace.rglob("*")) == [folder]


@pytest.mark.parametrize(("evaluates", "asked"), [(True, None), (False, {"gpu"})])
def test_an_unshared_folder_is_refused_before_questions_are_written(evaluates, asked, visited, workspace, monkeypatch):
    Path("handbook.md").write_text("The office opens at nine.")
    (folder := workspace / "unshared").mkdir()
    keys = ["data.train=handbook.md", "model.path=random:tiny", f"run.dir={folder}/run", f"eval.enabled={evaluates}"]
    monkeypatch.setattr(cluster, "is_on_cluster", lambda config: True)
    monkeypatch.setattr(cluster, "cluster", lambda config, scope: nullcontext())
    monkeypatch.delattr(document_rows, "read_collection")
    hide(folder, monkeypatch)
    with pytest.raises(ConfigError, match=r"^run\.dir=.* does not see this folder"):
        write_questions(settings.load("auto", keys), Scope.ALL)

    assert visited == [asked]
