"""Which runs take their workers from a fork server, and what a worker does without one."""

import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from actors.runtime.cluster import no_cpu_options, role_options
from actors.runtime.forks import ForkServer, preload, worker_proxy
from actors.runtime.forks.server import _has_model_on_cpu
from raft_ray.config import settings


@pytest.mark.parametrize(
    ("keys", "spins"),
    [
        ([], ["3000"]),
        (["sync.max_staleness=2"], ["3000"]),
        (["sync.max_staleness=2", "rollout.actors=2"], ["1000"]),
        (["teacher.num_gpus=1"], ["for GPUs"]),
        (["run.ray_address=auto"], []),
    ],
)
def test_only_a_local_run_starts_one(monkeypatch, keys, spins):
    server, started = ForkServer(), []
    monkeypatch.delenv("RAFT_RAY_FORK")
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr(server, "start", lambda variables, for_gpus=False: started.append((variables, for_gpus)))
    server.start_for(settings.load("smoke", keys))

    assert ["for GPUs" if for_gpus else variables["GOMP_SPINCOUNT"] for variables, for_gpus in started] == spins


def test_a_worker_starts_by_itself_if_the_server_is_gone(tmp_path):
    (tmp_path / "default_worker.py").write_text("import sys; sys.exit(int(sys.argv[1]))")
    variables = {worker_proxy.SOCKET_VARIABLE: str(tmp_path / "gone"), worker_proxy.SCRIPTS_VARIABLE: str(tmp_path)}

    assert subprocess.run([sys.executable, worker_proxy.__file__, "7"], env=os.environ | variables).returncode == 7


def test_the_server_for_gpus_sees_them_and_leaves_compilation_on():
    given = {"CUDA_VISIBLE_DEVICES": "1", "DS_ACCELERATOR": "cpu"}
    variables = preload.import_environment(given, for_gpus=True)

    assert (variables["CUDA_VISIBLE_DEVICES"], variables["DS_ACCELERATOR"]) == ("1", "cuda")
    assert "TORCH_COMPILE_DISABLE" not in variables
    assert preload.import_environment(given, for_gpus=False)["CUDA_VISIBLE_DEVICES"] == ""


@pytest.mark.parametrize(("answer", "is_initialised"), [(0, True), (3, False)])
def test_the_cuda_driver_is_asked_whether_a_fork_is_safe(monkeypatch, answer, is_initialised):
    monkeypatch.setattr("ctypes.CDLL", lambda *_, **__: SimpleNamespace(cuDeviceGetCount=lambda _: answer))

    assert preload.has_initialised_cuda() is is_initialised


def test_beside_gpus_only_a_role_with_a_model_on_the_cpu_starts_by_itself():
    config = settings.load("smoke", ["teacher.num_gpus=1"])
    options = role_options(config.plan, "learner"), role_options(config.plan, "teacher"), no_cpu_options()

    assert [_has_model_on_cpu(each["runtime_env"]["env_vars"]) for each in options] == [True, False, False]
