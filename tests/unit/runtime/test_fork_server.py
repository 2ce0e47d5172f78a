"""Which runs take their workers from a fork server, and what a worker does without one."""

import os
import subprocess
import sys

import pytest

from actors.runtime.forks import ForkServer, worker_proxy
from raft_ray.config import settings


@pytest.mark.parametrize(
    ("keys", "spins"),
    [
        ([], ["3000"]),
        (["sync.max_staleness=2"], ["3000"]),
        (["sync.max_staleness=2", "rollout.actors=2"], ["1000"]),
        (["teacher.num_gpus=1"], []),
        (["run.ray_address=auto"], []),
    ],
)
def test_only_a_local_run_without_gpus_starts_one(monkeypatch, keys, spins):
    server, started = ForkServer(), []
    monkeypatch.delenv("RAFT_RAY_FORK")
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr(server, "start", started.append)
    server.start_for(settings.load("smoke", keys))

    assert [variables.get("GOMP_SPINCOUNT") for variables in started] == spins


def test_a_worker_starts_by_itself_if_the_server_is_gone(tmp_path):
    (tmp_path / "default_worker.py").write_text("import sys; sys.exit(int(sys.argv[1]))")
    variables = {worker_proxy.SOCKET_VARIABLE: str(tmp_path / "gone"), worker_proxy.SCRIPTS_VARIABLE: str(tmp_path)}

    assert subprocess.run([sys.executable, worker_proxy.__file__, "7"], env=os.environ | variables).returncode == 7
