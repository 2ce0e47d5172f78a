"""`raft-ray status` says how far a run has come, also while nothing trains."""

import json
import subprocess
import sys

import pytest

from raft_ray.cli.status import status
from raft_ray.config import settings
from raft_ray.errors import RaftError
from raft_ray.runs.lock import LOCK, locked

DIE = """
import os, sys, pathlib
from raft_ray.runs.lock import locked
with locked(pathlib.Path(sys.argv[1]), print):
    os._exit(1)
"""


@pytest.fixture
def run_dir(tmp_path):
    settings.save(settings.load("smoke"), tmp_path / "config.yaml")
    (tmp_path / "metrics.jsonl").write_text('{"step": 0}\n{"step": 1}\n')
    return tmp_path


def test_a_killed_run_is_interrupted_and_shows_how_to_go_on(run_dir, capsys):
    subprocess.run([sys.executable, "-c", DIE, run_dir], check=False)
    (run_dir / "cluster.json").write_text("{}")
    assert (run_dir / LOCK).exists()
    status(run_dir)

    told = capsys.readouterr().out
    assert told == f"interrupted after 2 training steps; go on with: raft-ray run {run_dir} --resume\n"


def test_a_run_is_running_while_it_is_evaluated_and_finished_with_its_report(run_dir, capsys):
    def state():
        status(run_dir, as_json=True)
        return json.loads(capsys.readouterr().out)

    (run_dir / "model").mkdir()
    (run_dir / "model" / "config.json").touch()
    with locked(run_dir, print):
        assert state() == {"state": "running", "step": 2}
    assert state()["state"] == "interrupted"
    (run_dir / "report.html").touch()
    assert state()["state"] == "finished"


def test_a_folder_without_a_run_is_refused(tmp_path):
    with pytest.raises(RaftError, match="holds no run"):
        status(tmp_path)
