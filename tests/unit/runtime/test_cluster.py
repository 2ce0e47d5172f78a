"""What is known of the processes of a local Ray; no Ray started."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import ray
from ray._private.utils import set_visible_accelerator_ids

from actors.runtime import cluster
from raft_ray.config import settings
from raft_ray.errors import ConfigError, RaftError


@pytest.mark.parametrize("fails", [True, False])
def test_rays_logs_are_removed_only_after_a_run_that_ended_well(
    fails: bool, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    session = tmp_path / "session"
    session.mkdir()
    node = SimpleNamespace(get_session_dir_path=lambda: str(session), is_head=lambda: True)
    for owner, name, value in (
        (cluster, "start", lambda *_, **__: None),
        (ray, "is_initialized", lambda: False),
        (ray, "shutdown", lambda: None),
        (ray._private.worker, "_global_node", node),
    ):
        monkeypatch.setattr(owner, name, value)
    with contextlib.suppress(RaftError), cluster.cluster(settings.load("smoke")):
        if fails:
            raise RaftError("the run fails")
    assert session.exists() == fails


def test_rays_notices_go_to_a_log_and_pythons_lines_stay(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with cluster.notices_logged(tmp_path):
        os.write(2, b"core_worker.cc:2194: Actor ...\n")
        print("error: ours", file=sys.stderr)
    os.write(2, b"after\n")
    assert capfd.readouterr().err == "error: ours\nafter\n"
    assert (tmp_path / "logs" / "driver.log").read_text() == "core_worker.cc:2194: Actor ...\n"


def test_actors_of_a_ray_on_the_loopback_interface_stay_there(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    for address, interface in (("127.0.0.1:6379", "lo"), ("10.0.0.7:6379", None)):
        monkeypatch.setattr(ray, "get_runtime_context", lambda at=address: SimpleNamespace(gcs_address=at))
        options = cluster.actor_options(num_cpus=1, num_gpus=0, threads=1)
        assert options["runtime_env"]["env_vars"].get("GLOO_SOCKET_IFNAME") == interface


def test_a_process_that_asks_for_no_gpu_sees_none(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in cluster.actor_options(num_cpus=1, num_gpus=0, threads=1)["runtime_env"]["env_vars"].items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    assigned = SimpleNamespace(get_accelerator_ids=lambda: {"GPU": []})
    monkeypatch.setattr(ray, "get_runtime_context", lambda: assigned)
    set_visible_accelerator_ids()  # as Ray's workers do
    assert os.environ["CUDA_VISIBLE_DEVICES"] == ""


@pytest.mark.parametrize(
    ("error", "fix"),
    [
        ("The current node timed out during startup.\nThis could happen because ...", "try again"),
        ("validate_socket_filename failed: AF_UNIX path length cannot exceed 107 bytes: /a/b", "set RAY_TMPDIR to"),
    ],
)
def test_a_ray_that_does_not_come_up_is_tried_again_and_then_one_line(
    error: str, fix: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    left = []

    def late(**_: Any) -> None:
        assert all(process.poll() is not None for process in left)
        left.append(subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE))
        raise Exception(error)

    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "init", late)
    monkeypatch.setattr(ray, "shutdown", lambda: None)
    monkeypatch.setattr(cluster, "private_token", lambda: None)
    with pytest.raises(RaftError, match=rf"^no local Ray has started \({error[:20]}.*\); {fix}"):
        cluster.start(settings.load("smoke", ["data.train=train.jsonl"]))
    assert len([process for process in left if process.poll() is not None]) == 3
    assert [line[-8:] for line in capfd.readouterr().err.splitlines()] == ["(2 of 3)", "(3 of 3)"]


def test_who_computes_on_the_gpus_that_a_local_ray_will_hand_out_is_told_before_it_starts(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    tool = tmp_path / "nvidia-smi"
    tool.write_text('#!/bin/sh\necho "4711, /opt/python3, 61000 MiB, on $2"\n')
    tool.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3,5")
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr("torch.cuda.device_count", lambda: 2)
    monkeypatch.setattr(cluster, "private_token", lambda: None)
    monkeypatch.setattr(cluster, "_start_local", lambda **_: None)
    monkeypatch.setattr(cluster, "take_room", lambda *_, **__: None)
    cluster.start(settings.load("single_gpu", ["data.train=train.jsonl"]))
    told = capfd.readouterr().err
    assert told.startswith("GPUs of this run are in use by /opt/python3, 61000 MiB (pid 4711, on 3); ")
    assert "CUDA_VISIBLE_DEVICES" in told


@pytest.mark.parametrize(
    ("named", "variable", "message"),
    [
        ("ray://head:10001", "", r"run\.ray_address=ray://head:10001: Ray Client cannot run stage 1"),
        ("auto", "ray://head:10001", r"RAY_ADDRESS=ray://head:10001: Ray Client cannot run stage 1"),
        ("auto", "http://head:8265", r"RAY_ADDRESS=http://head:8265: that is a dashboard"),
        ("auto", "", r"run\.ray_address=auto: cannot be joined \(Version mismatch: .*\); for a Ray of this"),
    ],
)
def test_a_cluster_that_cannot_be_joined_is_named_as_the_user_did(
    named: str, variable: str, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def init(address: str, **_: Any) -> None:
        assert address == "auto"
        raise RuntimeError("Version mismatch: The cluster was started with: Ray: 2.9.0")

    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "init", init)
    monkeypatch.setenv("RAY_ADDRESS", variable)
    with pytest.raises(RaftError, match=f"^{message}"):
        cluster.start(settings.load("smoke", [f"run.ray_address={named}"]))


def test_actors_of_a_cluster_that_was_started_elsewhere_find_the_files_of_the_config(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "elsewhere").mkdir()
    given = cluster.actor_options(num_cpus=1, num_gpus=0, threads=1)["runtime_env"]["env_vars"]
    code = "from pathlib import Path; from actors.runtime.cluster import log_to_file; log_to_file(Path('run'), 'x')"
    environment = os.environ | given | {"PYTHONPATH": str(Path(__file__).parents[3])}
    subprocess.run([sys.executable, "-c", code], cwd=tmp_path / "elsewhere", env=environment, check=True)
    assert (tmp_path / "run" / "logs" / "x.log").exists()


def test_a_node_where_no_run_folder_can_be_made_is_named() -> None:
    with pytest.raises(RaftError, match=rf"^/proc/run/logs on {cluster.here()}: cannot be written"):
        cluster.log_to_file(Path("/proc/run"), "x")


def test_a_process_has_no_more_threads_than_cores_that_it_may_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "cpu_count", lambda: 64)
    monkeypatch.setattr(os, "sched_getaffinity", lambda process: {3, 7})
    for threads, count in ((None, "2"), (5, "5")):
        options = cluster.actor_options(num_cpus=1, num_gpus=0, threads=threads)
        assert options["runtime_env"]["env_vars"]["OMP_NUM_THREADS"] == count


@pytest.mark.parametrize(
    ("node", "fits"),
    [({"CPU": 8.0, "GPU": 4.0}, True), ({"CPU": 8.0, "GPU": 2.0}, False), ({"CPU": 1.9, "GPU": 8.0}, False)],
)
def test_a_process_that_no_node_can_hold_is_refused_though_all_together_could(
    node: dict[str, float], fits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = settings.load("smoke", ["rollout.num_cpus=2", "rollout.num_gpus=4", "rollout.tensor_parallel=4"])
    gone = {"Alive": False, "Resources": {"CPU": 99.0, "GPU": 99.0}}
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray, "nodes", lambda: [gone, *({"Alive": True, "Resources": node} for _ in range(3))])
    message = r"^rollout\.num_cpus=2 rollout\.num_gpus=4: no node of the cluster has both"
    with contextlib.nullcontext() if fits else pytest.raises(ConfigError, match=message):
        cluster.start(config)


@pytest.mark.parametrize(
    ("learner", "rollout", "teacher", "fits"),
    [(0.6, 0.3, 0.2, False), (0.6, 0.3, 0.1, True), (0.4, 0.4, 0.2, True), (1, 0.3, 0.1, False), (0.1, 0.7, 0.2, True)],
)
def test_shares_of_gpus_must_fit_together(
    learner: float, rollout: float, teacher: float, fits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    shares = (f"learner.num_gpus={learner}", f"rollout.num_gpus={rollout}", f"teacher.num_gpus={teacher}")
    two = ("learner.num_workers=2", "rollout.actors=2", "teacher.actors=1")
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray, "nodes", lambda: [{"Alive": True, "Resources": {"CPU": 8.0, "GPU": 2.0}}])
    with contextlib.nullcontext() if fits else pytest.raises(ConfigError, match=r"ask for 3 GPUs \("):
        cluster.start(settings.load("smoke", [*shares, *two]))


def test_stage_1_has_no_more_engines_on_a_laptop_than_that_has_cpus_for(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes: list[dict[str, Any]] = []

    def start(num_cpus: int, **_: Any) -> None:
        nodes.append({"Alive": True, "Resources": {"CPU": float(num_cpus)}})

    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(cluster, "private_token", lambda: None)
    monkeypatch.setattr(cluster, "_start_local", start)
    with pytest.raises(ConfigError, match=r"^the roles ask for 999 CPUs \(refine\.actors, "):
        cluster.start(settings.load("smoke", ["refine.enabled=true", "refine.actors=999"]))


def test_a_process_on_the_cpu_does_not_grow_with_the_number_of_lengths_that_it_computes() -> None:
    code = """
import psutil, torch
layer, sizes = torch.nn.Linear(256, 256, dtype=torch.bfloat16), []
for length in range(300, 100, -1):
    layer(torch.ones(length, 256, dtype=torch.bfloat16, requires_grad=True)).sum().backward()
    sizes.append(psutil.Process().memory_info().rss)
print((sizes[-1] - sizes[40]) >> 20)
"""
    variables = cluster.actor_options(num_cpus=1, num_gpus=0, threads=1)["runtime_env"]["env_vars"]
    grown = subprocess.check_output([sys.executable, "-c", code], env=os.environ | variables)
    assert int(grown) < 50, "MiB"
