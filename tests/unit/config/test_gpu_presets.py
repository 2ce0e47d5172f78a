"""What the GPU presets choose: the way of the weights, and the share of an engine that runs alone."""

from pathlib import Path

import pytest

from actors.generation.engines import plan_pool
from actors.runtime.cluster import is_on_cluster
from raft_ray.checks import check_values
from raft_ray.config import settings
from raft_ray.config.resume import keep_earlier_values
from raft_ray.config.sync_choice import fastest_sync


def load(line):
    preset, *keys = line.split()
    return settings.load(preset, ["data.train=train.jsonl", "model.path=random:tiny", *keys])


@pytest.mark.parametrize(
    ("line", "backend", "adapter"),
    [
        ("gpu_24gb", "object_store", "hot"),
        ("gpu_24gb learner.lora.dora=true", "object_store", "merged"),
        ("gpu_24gb model.adapter=mine", "object_store", "merged"),
        ("gpu_80gb", "ipc", "merged"),
        ("gpu_80gb learner.lora.rank=16", "object_store", "hot"),
        ("gpu_80gb learner.lora.rank=16 sync.backend=ipc", "ipc", "merged"),
        ("gpu_80gb run.ray_address=auto", "object_store", "merged"),
        ("gpu_80gb distill.method=sft", "object_store", "merged"),
        ("cluster", "nccl", "merged"),
        ("cluster sync.in_flight=true", "object_store", "merged"),
        ("raft learner.lora.rank=4 sync.backend=auto sync.adapter=auto", "object_store", "merged"),
    ],
)
def test_auto_takes_the_fastest_way_that_the_other_keys_allow(line, backend, adapter):
    check_values(load(line))
    sync = fastest_sync(load(line))
    assert (sync.backend, sync.adapter) == (backend, adapter)


def test_a_submitted_job_does_not_choose_ipc(monkeypatch):
    monkeypatch.setenv("RAY_ADDRESS", "127.0.0.1:6379")
    config = load("gpu_80gb")
    assert fastest_sync(config, on_cluster=is_on_cluster(config.run)).backend == "object_store"


@pytest.mark.parametrize(
    ("line", "gpus", "memory"),
    [
        ("gpu_80gb", 1, 0.85),
        ("gpu_80gb learner.num_gpus=0.1", 0.5, 0.425),
        ("gpu_80gb refine.actors=4", 0.25, 0.13),
        ("cluster rollout.gpu_memory_utilization=0.5", 1, 0.5),
    ],
)
def test_an_engine_that_runs_alone_has_the_shares_of_the_other_roles(line, gpus, memory):
    resources = plan_pool(load(line), "self").resources
    assert (resources.num_gpus, resources.gpu_memory_utilization) == (gpus, memory)


def test_a_run_that_began_with_an_earlier_gpu_preset_keeps_its_values(workspace):
    stored = Path(__file__).parents[2] / "released" / "c5828c1c" / "configs" / "gpu_24gb.yaml"
    Path("config.yaml").write_text(stored.read_text())
    config = load("gpu_24gb run.dir=. run.resume=true")

    keep_earlier_values(config, ["sync.backend=auto"])

    assert (config.refine.batch, config.sync.adapter, config.sync.backend) == (64, "merged", "auto")
