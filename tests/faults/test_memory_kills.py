"""A process that Ray kills for memory, and starts again by itself, is named in the log and in the report."""

import os
import subprocess
import sys

from report_fixture import write_run

from raft_ray.report import write_report

PROGRAM = """
import os, sys, time
from pathlib import Path
import ray
from actors.runtime import cluster
from actors.runtime.memory_kills import memory_kills, memory_kills_told
from raft_ray.config import Config

@ray.remote(max_restarts=1, max_task_retries=1)
class EngineActor:
    def work(self):
        time.sleep(600)

with cluster.cluster(Config()), memory_kills_told(Path(sys.argv[1])):
    actor = EngineActor.remote()
    call = actor.work.remote()
    while not memory_kills():
        time.sleep(0.2)
"""


def test_a_kill_that_no_call_reports_is_printed_and_stands_in_the_report(tmp_path):
    run = write_run(tmp_path)
    # With this threshold, the memory counts as full whatever is in use.
    variables = {"RAY_memory_usage_threshold": "0.001", "RAY_memory_monitor_refresh_ms": "2000", "RAFT_RAY_FORK": "0"}
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(run)],
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=120,
    )

    assert done.returncode == 0, done.stderr
    assert "Ray killed " in done.stdout
    assert "for memory on 127.0.0.1" in write_report(run).read_text()
