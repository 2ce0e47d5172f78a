"""Sizes and time limits that follow the bytes of a model."""

from types import SimpleNamespace

import pytest

from actors.distill.learner_task import LearnerTask
from actors.runtime import cluster
from actors.runtime.remote import for_bytes, timeout_of, waited
from raft_ray.config import Config, settings
from raft_ray.planning.memory import stored_weight_bytes
from raft_ray.system.machine import GIB


def test_time_limits_grow_above_eight_gib_and_still_name_their_key():
    limit = timeout_of(Config(), "sync")
    assert for_bytes(limit, GIB) == 300
    assert waited(for_bytes(limit, 16 * GIB)) == "600 s; if it is slow, raise sync.timeout"
    assert LearnerTask.checkpoint_grace.fget(SimpleNamespace(plan=Config().plan, checkpoint_bytes=40 * GIB)) == 600


@pytest.mark.parametrize(
    ("key", "versions"),
    [("sync.backend=auto", 2), ("sync.backend=nccl", 1), ("sync.adapter=hot", 1), ("distill.method=sft", 0)],
)
def test_the_plan_counts_the_versions_that_the_store_holds(key, versions):
    assert stored_weight_bytes(settings.load("cluster", [key]).plan, parameters=100) == versions * 200


@pytest.mark.parametrize(
    ("needed", "shared", "size", "warns"),
    [(5, 16, None, False), (14, 16, 14, False), (25, 20, 19, True), (14, 1, None, True)],
)
def test_a_local_store_grows_to_the_plan_as_far_as_shared_memory_allows(
    needed, shared, size, warns, monkeypatch, capsys
):
    monkeypatch.setattr(cluster, "memory", lambda: (32 * GIB, 30 * GIB))
    monkeypatch.setattr(cluster.shutil, "disk_usage", lambda _: SimpleNamespace(free=shared * GIB))

    assert cluster.store_size(needed * GIB) == (size and size * GIB)
    assert ("may spill" in capsys.readouterr().err) == warns
