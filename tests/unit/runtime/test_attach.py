"""`raft-ray status` and `scale` find what trains in a run folder, wherever in it."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from actors.runtime.attach import ask, find
from raft_ray.cli import app
from raft_ray.errors import RaftError
from raft_ray.runs.lock import locked


@pytest.mark.parametrize("where", [".", "methods/sft", "methods/raft/lr=0.0001/seed0"])
def test_a_runs_a_baselines_and_a_comparisons_training_is_found(where: str, tmp_path: Path) -> None:
    record = tmp_path / where / "cluster.json"
    record.parent.mkdir(parents=True, exist_ok=True)
    record.write_text("{}")
    assert find(tmp_path) == record


def test_a_folder_in_which_nothing_trains_is_refused(tmp_path: Path) -> None:
    with pytest.raises(RaftError, match="nothing trains in this run folder at the moment"):
        find(tmp_path)


def test_a_cluster_that_only_the_run_folder_names_is_not_joined(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    address = "127.0.0.1:1"
    (tmp_path / "cluster.json").write_text(json.dumps({"address": address, "pipeline": "pipeline-0"}))
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    # Other tests may have left a cluster in this process, which `ask` would use.
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr("ray.shutdown", lambda: None)
    with pytest.raises(RaftError, match=f"no Ray of yours on this machine belongs.* add --address {address}$"):
        ask(tmp_path, "status")
    raylet = subprocess.Popen([sys.executable, "-c", "input()", f"--gcs-address={address}"], stdin=subprocess.PIPE)
    try:
        with pytest.raises(RaftError, match=r"cluster\.json=127\.0\.0\.1:1: nobody answers there"):
            ask(tmp_path, "status")
    finally:
        raylet.communicate(b"\n", timeout=60)
    for named in ({"address": address}, {}):
        with pytest.raises(RaftError, match="nobody answers there"):
            ask(tmp_path, "status", **named)
        monkeypatch.setenv("RAY_ADDRESS", address)


def test_status_gives_the_steps_of_a_run_whose_cluster_is_out_of_reach(tmp_path, monkeypatch):
    (tmp_path / "cluster.json").write_text(json.dumps({"address": "127.0.0.1:1", "pipeline": "pipeline-0"}))
    (tmp_path / "metrics.jsonl").write_text('{"step": 0}\n{"step": 1}\n')
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    with locked(tmp_path, print):
        done = CliRunner().invoke(app, ["status", str(tmp_path), "--json"])

    assert json.loads(done.stdout) == {"state": "running", "step": 2}
    assert "--address" in done.stderr
