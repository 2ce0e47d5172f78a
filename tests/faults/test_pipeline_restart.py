"""The pipeline actor dies where no learner waits for it, or together with the learners: the next call then finds an
actor that is still starting, or one that remembers nothing."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from listener import Listener, Said, first_of, once
from run_files import lines, outcome
from tracker_stores import read_tensorboard

from actors.run import train
from raft_ray.config import Config
from raft_ray.runs.trained import read_trained

MakeConfig = Callable[..., Config]
pytestmark = [pytest.mark.timeout(1200), pytest.mark.usefixtures("ray_cluster")]
SLOW_START = 8.0
"""Seconds: longer than learners take to start, or a model to be written."""
KEYS = ("learner.max_steps=4", "learner.checkpoint_every=2")
EVALUATED = (
    "distill.method=sft",
    "learner.max_steps=2",
    "learner.checkpoint_every=1",
    "eval.every=1",
    "eval.validation_rows=2",
    "eval.validation_ifeval_rows=0",
    "eval.general_rows=3",
    "eval.general_max_new_tokens=12",
    "eval.domain_max_new_tokens=8",
)


def notices(folder: Path) -> list[str]:
    return [event["text"] for event in lines(folder / "events.jsonl") if event["what"] == "notice"]


def test_learners_and_pipeline_use_one_restart_whether_they_die_alone_or_together(
    undisturbed_run: Path,
    make_config: MakeConfig,
    tmp_path: Path,
    socket_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def act(said: Said) -> None:
        if said["who"] == "pipeline":
            time.sleep(SLOW_START)
        else:
            for name in victims.pop(0):
                os.kill(listener.pids[name], signal.SIGKILL)

    # A learner alone dies first: Ray treats the calls of a process that has reached the actor before differently.
    victims = [["learner-0"], ["pipeline", "learner-0"], ["pipeline"]]
    deaths = [once("learner-0", "backward", 2, count=count) for count in (1, 2, 3)]
    rules = first_of([*deaths, *(once("pipeline", "starting", count=count) for count in (2, 3))])
    with Listener(socket_path, rules, act) as listener:
        train(make_config(tmp_path / "run", *KEYS, "learner.max_restarts=3"))
    assert outcome(tmp_path / "run") == outcome(undisturbed_run)
    causes = [text.partition(";")[0] for text in notices(tmp_path / "run")]
    assert causes == ["learner-0 died", "learner-0 died", "the pipeline actor was lost"]
    assert "retries remaining" not in capsys.readouterr().out


def test_deaths_before_the_first_step_and_after_the_last_leave_model_and_trackers_whole(
    make_config: MakeConfig, tmp_path: Path, socket_path: Path
) -> None:
    def act(_: Said) -> None:
        if len(listener.killed) == 3:
            time.sleep(SLOW_START)
        else:
            os.kill(listener.pids["pipeline"], signal.SIGKILL)

    rules = first_of([once("pipeline", "starting"), once("export", "writing"), once("pipeline", "starting", count=3)])
    with Listener(socket_path, rules, act) as listener:
        model = train(make_config(tmp_path / "run", *EVALUATED, "run.trackers=[tensorboard]"))
    assert len(listener.killed) == 3
    assert read_trained(model) is not None
    points = read_tensorboard(model.parent)["points"]
    for key, steps in (("loss", [0, 1]), ("evaluation/drift", [0, 1, 2])):
        assert [step for name, step, _ in points if name == key] == steps


def test_a_restart_while_the_best_model_is_written_does_not_delete_it(
    make_config: MakeConfig, tmp_path: Path, socket_path: Path
) -> None:
    def restart(said: Said) -> None:
        if said["who"] == "export":
            os.kill(listener.pids["pipeline"], signal.SIGKILL)
        else:
            time.sleep(SLOW_START)

    keys = (*EVALUATED, "eval.keep=best", "learner.max_steps=1")
    # The first export is that of the original weights.
    rules = first_of([once("export", "writing", count=2), once("pipeline", "starting", count=2)])
    with Listener(socket_path, rules, restart, side_by_side=True) as listener:
        made = read_trained(train(make_config(tmp_path / "run", *keys)))
    assert len(listener.killed) == 2
    assert [said["state"] for said in listener.heard].count("begin") == 1, "the learners did not start again"
    assert made is not None
    assert made.weights_of == 1


def test_a_complete_model_counts_although_the_pipeline_actor_has_died_for_good(
    make_config: MakeConfig, tmp_path: Path, socket_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def kill(_: Said) -> None:
        os.kill(listener.pids["pipeline"], signal.SIGKILL)

    keys = ("distill.method=sft", "learner.max_steps=1", "learner.max_restarts=0", "model.dtype=float32")
    with Listener(socket_path, once("export", "writing"), kill) as listener:
        assert read_trained(train(make_config(tmp_path / "run", *keys))) is not None
    printed = capsys.readouterr().out
    assert "the model is complete, but trackers may lack its last steps" in printed
    assert "raft-ray serve" in printed.partition("Serve it:")[2]
