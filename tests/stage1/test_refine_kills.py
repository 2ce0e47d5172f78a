"""SIGKILL in stage 1: the rows are those of an undisturbed run, and nothing that was finished is done again."""

import os
import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest
import ray
from interrupting import begun, interrupted, outliving
from listener import Listener, Rule, Said, first_of, once
from refine_fixture import read_refined
from refine_runs import TINY_REFINE, make_config, refine, refined_folder, summary, tiny_rows
from typer.testing import CliRunner

from raft_ray.cli import app
from raft_ray.config import Config, settings
from raft_ray.errors import RaftError
from raft_ray.refine.schema import RefinedRow, part_files

pytestmark = pytest.mark.usefixtures("ray_cluster")


def config(folder: Path, **changes: Any) -> Config:
    """That of `plain`, but for the folder."""
    return make_config(folder, tiny_rows(11), **(TINY_REFINE | {"workers": 1} | changes))


@pytest.fixture(scope="module")
def undisturbed(plain: tuple[Config, list[RefinedRow]]) -> tuple[list[RefinedRow], int]:
    """The rows, and the asks that a model had to answer for them."""
    whole, rows = plain
    assert any(row["rounds"] for row in rows)
    return rows, summary(whole)["cache"]["misses"]


CASES: dict[str, list[Rule]] = {
    "engine and cache": [
        once("refine-self-0", "starting"),
        once("refine-self-0", "generating"),
        once("refine-self-0", "generating", count=5),
        once("refine-cache", "writing", count=4),
    ],
    "workers": [once("refine-rewrite", "working", 3), once("refine-fuse", "working", 6)],
}


@pytest.mark.parametrize("case", CASES)
def test_killed_processes_change_nothing_in_the_rows(
    case: str, undisturbed: tuple[list[RefinedRow], int], tmp_path: Path, socket_path: Path
) -> None:
    rules = CASES[case]
    disturbed = config(tmp_path / "run")
    with Listener(socket_path, first_of(rules)) as listener:
        rows = refine(disturbed)
    assert len(listener.killed) == len(rules)
    assert rows == undisturbed[0]
    if case == "workers":
        # What a dead worker had been answered is in the cache: no model is asked again.
        assert summary(disturbed)["cache"]["misses"] == undisturbed[1]


def test_a_killed_pool_starts_again_with_its_engines(
    undisturbed: tuple[list[RefinedRow], int], tmp_path: Path, socket_path: Path
) -> None:
    def kill(_: Said) -> None:
        alive = ray._private.state.actors(actor_state_name="ALIVE").values()
        (pid,) = (actor["Pid"] for actor in alive if actor["ActorClassName"] == "EnginePool")
        os.kill(pid, signal.SIGKILL)

    with Listener(socket_path, once("refine-self-0", "generating", count=2), kill) as listener:
        assert refine(config(tmp_path / "run")) == undisturbed[0]
    assert len({said["pid"] for said in listener.heard if said["who"] == "refine-self-0"}) == 2


def test_a_worker_that_dies_each_time_ends_the_stage(tmp_path: Path, socket_path: Path) -> None:
    doomed = config(tmp_path / "run")
    doomed.rollout.max_restarts = 1
    with (
        Listener(socket_path, lambda said: said["who"] if said["state"] == "working" else None) as listener,
        pytest.raises(RaftError, match=r"^stage 1 failed: .*RewriteWorker.* died: .*; see .*refine-\*\.log$"),
    ):
        refine(doomed)
    # Ray Data may start a replacement for the dead worker before its failure has ended the stage.
    assert 2 <= len(listener.killed) <= 4


@pytest.mark.timeout(1200)
def test_an_interrupted_and_a_killed_driver_are_started_again_and_ask_only_for_what_is_missing(
    undisturbed: tuple[list[RefinedRow], int], tmp_path: Path, socket_path: Path
) -> None:
    mine = config(tmp_path / "run", batch=3)
    mine.eval.enabled = False
    mine.rollout.max_new_tokens = 40
    settings.save(mine, tmp_path / "config.yaml")
    arguments = ["refine", str(tmp_path / "config.yaml")]

    driver, left, errors = interrupted(
        arguments, socket_path, once("refine-rewrite", "working", 3), signal.SIGINT, forked=True
    )
    # Before it Ray's core may have said something about its workers.
    assert (driver.returncode, errors.splitlines()[-1]) == (128 + signal.SIGINT, "interrupted; go on with --resume")
    assert "Traceback" not in errors
    assert left
    assert not outliving(left)

    drivers: list[subprocess.Popen[str]] = []
    with Listener(socket_path, once("refine-fuse", "working", 9), act=lambda _: drivers[0].kill()) as listener:
        drivers.append(begun(*arguments, "--resume", socket=socket_path, forked=True))
        drivers[0].communicate(timeout=500)
        assert drivers[0].returncode == -signal.SIGKILL
    assert len(listener.killed) == 1
    finished = {file.name: file.stat().st_mtime_ns for file in part_files(refined_folder(mine))}

    done = CliRunner().invoke(app, [*arguments, "--resume"])
    assert done.exit_code == 0, done.output[-3000:]
    assert read_refined(refined_folder(mine)) == undisturbed[0]
    found = summary(mine)
    # All runs together asked for what the undisturbed one asked for.
    assert found["models"]["self"]["asks"] == undisturbed[1]
    assert 0 < found["cache"]["misses"] + found["cache"]["hits"] <= undisturbed[1]
    after = {file.name: file.stat().st_mtime_ns for file in part_files(refined_folder(mine))}
    assert {name: after[name] for name in finished} == finished


def test_an_engine_that_dies_twice_before_it_is_ready_ends_stage_1(tmp_path: Path, socket_path: Path) -> None:
    def at_every_start(said: Said) -> str | None:
        return said["who"] if said["state"] == "starting" else None

    message = r"^EngineActor refine-self-0 died while starting: .*killed or crashed.*failed twice in a row[^\n]*$"
    with Listener(socket_path, at_every_start) as listener, pytest.raises(RaftError, match=message):
        refine(config(tmp_path / "run"))
    assert len(listener.killed) == 2
