"""Ctrl-C and SIGTERM at the command line, in one stage after the other: the run goes on to what it had been without."""

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from interrupting import begun, interrupted, outliving
from listener import Listener, Said, once
from placements import held
from run_files import outcome
from tracker_stores import read_tensorboard
from typer.testing import CliRunner

from actors.distill.storage import locate
from actors.run import train
from raft_ray.cli import app
from raft_ray.config import Config, settings

MakeConfig = Callable[..., Config]
KEYS = ("learner.max_steps=4", "learner.checkpoint_every=0")
"""The steps of `undisturbed_run`."""
STAGES: list[tuple[str, str, int | None, int]] = [
    ("rollout-0", "loading", 0, signal.SIGINT),
    ("learner-0", "backward", 1, signal.SIGINT),
    ("export", "writing", None, signal.SIGTERM),
    ("evaluate", "answering", None, signal.SIGINT),
]


@pytest.mark.timeout(1800)
def test_a_signal_in_any_stage_leaves_nothing_behind_and_the_run_goes_on_exactly(
    ray_cluster: None, undisturbed_run: Path, make_config: MakeConfig, tmp_path: Path, socket_path: Path
) -> None:
    """The process that trains the first steps starts as users start it, the others with forks; the last command, which
    nothing interrupts, runs in this one."""
    folder = tmp_path / "run"
    config = make_config(
        folder, *KEYS, "eval.enabled=true", "data.test=domain:chemistry", "eval.domain_rows=2", "eval.ifeval_rows=0"
    )
    settings.save(config, tmp_path / "config.yaml")
    arguments = ["run", str(tmp_path / "config.yaml")]
    for who, state, step, number in STAGES:
        forked = who != "learner-0"
        driver, left, errors = interrupted(arguments, socket_path, once(who, state, step), number, forked=forked)
        assert driver.returncode == 128 + number, (who, errors)
        # A resumed run says first which checkpoint it deletes as unfinished.
        *before, line = errors.splitlines()
        assert line == "interrupted; go on with --resume"
        assert all(said.endswith("not a registered checkpoint, deleted") for said in before), errors
        assert locate(config, folder).steps() == {"rollout-0": [], "learner-0": [2]}.get(who, [2, 4])
        assert left
        assert not outliving(left), who
        # Where the signal comes while the model is written it may be there, but then whole.
        if who != "export" or (folder / "model").exists():
            assert (folder / "model" / "raft_ray.json").exists() == (who in ("export", "evaluate"))
        assert not (folder / "eval.json").exists()
        assert not (folder / "report.html").exists()
        assert not (folder / "cluster.json").exists()
        arguments = ["run", str(tmp_path / "config.yaml"), "--resume"]
    done = CliRunner().invoke(app, arguments)
    assert done.exit_code == 0, done.output
    assert (folder / "report.html").exists()
    assert outcome(folder) == outcome(undisturbed_run)


@pytest.mark.timeout(1200)
def test_sharded_learners_that_wait_for_samples_save_their_steps_without_taking_another(
    ray_cluster: None, make_config: MakeConfig, tmp_path: Path, socket_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """While they wait, their weights are in host memory, since they take turns with the engine."""

    def interrupt(_: Said) -> None:
        os.kill(os.getpid(), signal.SIGINT)
        listener.hears("interrupt")

    keys = (*KEYS, "learner.num_workers=2", "learner.zero_stage=3", "rollout.sleep_mode=true")
    config = make_config(tmp_path / "run", *keys, "run.trackers=[tensorboard]")
    listener = Listener(socket_path, once("rollout-0", "loading", 2), interrupt, side_by_side=True)
    before = held()
    with listener, pytest.raises(KeyboardInterrupt):
        train(config)
    assert held() <= before
    assert locate(config, tmp_path / "run").steps() == [2]
    assert [step for name, step, _ in read_tensorboard(tmp_path / "run")["points"] if name == "loss"] == [0, 1]
    assert "--resume goes on from step 2" in capsys.readouterr().out
    train(make_config(tmp_path / "run", *keys, "run.resume=true"))
    train(make_config(tmp_path / "whole", *keys))
    assert outcome(tmp_path / "run") == outcome(tmp_path / "whole")


def test_a_signal_to_every_process_of_the_job_leaves_a_checkpoint_and_no_process(make_config, tmp_path, socket_path):
    """Slurm and systemd signal all processes, and `timeout` those of the driver's group."""
    config = make_config(tmp_path / "run", *KEYS, "distill.method=sft")
    settings.save(config, tmp_path / "config.yaml")
    signalled = []

    def end_all(_):
        signalled.extend([psutil.Process(driver.pid), *psutil.Process(driver.pid).children(recursive=True)])
        for process in signalled:
            with suppress(psutil.NoSuchProcess):
                process.terminate()
        listener.hears("interrupt")

    with Listener(socket_path, once("learner-0", "forward", 1), end_all, side_by_side=True) as listener:
        driver = begun("train", str(tmp_path / "config.yaml"), socket=socket_path, forked=False)
        try:
            output, errors = driver.communicate(timeout=500)
        finally:
            driver.kill()
    assert driver.returncode == 143
    assert "interrupted; go on with --resume" in errors
    assert "--resume goes on from step 2" in output
    assert locate(config, tmp_path / "run").steps() == [2]
    _, left = psutil.wait_procs(signalled, timeout=30)
    assert [process.cmdline() for process in left if process.status() != psutil.STATUS_ZOMBIE] == []
