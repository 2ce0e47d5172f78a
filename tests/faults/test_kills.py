"""SIGKILL at chosen states. Each run must end as the one that nothing disturbed, bit for bit, and say what happened.

`max_staleness=0` throughout: there the bar is equality of metrics, trace and weights, which also shows that every
row of an epoch was consumed exactly once.
"""

import os
import re
import signal
from collections import Counter
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import ray
from listener import Listener, Rule, Said, first_of, once
from placements import held
from ray.train import ScalingConfig
from run_files import lines, outcome

from actors.distill import start
from actors.runtime import watch
from raft_ray.config import Config
from raft_ray.errors import RaftError

MakeConfig = Callable[..., Config]
KEYS = ("learner.max_steps=4", "learner.checkpoint_every=2")
pytestmark = pytest.mark.timeout(1200)


def train(config: Config) -> Path:
    from actors.run import train as train_model

    return train_model(config).parent


@pytest.fixture(scope="module")
def undisturbed(ray_cluster: None, undisturbed_run: Path) -> dict[str, Any]:
    return outcome(undisturbed_run)


CASES: dict[str, list[Rule]] = {
    "rollout idle, generating and loading weights, teacher scoring": [
        once("learner-0", "forward", 0, victim="rollout-0"),
        once("rollout-0", "generating", 1),
        once("rollout-0", "loading", 2),
        once("teacher-0", "scoring", count=4),
    ],
    "learner in forward, in backward and during a checkpoint, then pipeline": [
        once("learner-0", "backward", 1),
        once("learner-0", "checkpoint", 2),
        once("learner-0", "forward", 3),
        once("pipeline", "publish", 4),
    ],
}


@pytest.mark.parametrize("case", CASES)
def test_killed_processes_change_nothing_in_the_result(
    case: str,
    undisturbed: dict[str, Any],
    make_config: MakeConfig,
    tmp_path: Path,
    socket_path: Path,
) -> None:
    rules = CASES[case]
    with Listener(socket_path, first_of(rules)) as listener:
        folder = train(make_config(tmp_path / "run", *KEYS, "learner.max_restarts=9"))
    assert len(listener.killed) == len(rules)
    assert outcome(folder) == undisturbed
    victims = [said["victim"] for said in listener.killed if said["victim"].startswith(("rollout", "teacher"))]
    events = lines(folder / "events.jsonl")
    assert [event["who"] for event in events if event["what"] == "lost"] == victims
    again = [event["text"] for event in events if "the learners start again" in event["text"]]
    assert len(again) == len(rules) - len(victims)
    assert victims or re.fullmatch("the pipeline actor was lost; .* from the checkpoint of step 2", again[-1])
    assert victims or again[0].startswith("learner-0 died; ")
    for previous, said in pairwise([said for said in listener.heard if said["who"] == "rollout-0"]):
        if said["pid"] != previous["pid"]:
            assert said["state"] == "loading", "a new engine asks for weights before it generates"


def test_a_learner_and_a_pipeline_that_hang_are_noticed_replaced_and_change_nothing(
    undisturbed: dict[str, Any],
    make_config: MakeConfig,
    tmp_path: Path,
    socket_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Seconds of silence; the learners' limit is set by `start`.
    for module in (start, watch):
        monkeypatch.setattr(module, "SILENCE", 20.0)

    def stop(said: Said) -> None:
        os.kill(said["pid"], signal.SIGSTOP)

    rules = first_of([once("learner-0", "backward", 1), once("pipeline", "publish", 3)])
    with Listener(socket_path, rules, act=stop) as listener:
        folder = train(make_config(tmp_path / "run", *KEYS, "learner.max_restarts=9"))
    assert len(listener.killed) == 2
    assert outcome(folder) == undisturbed
    said = capsys.readouterr().out.replace("\n", " ")
    assert re.search(r"the pipeline actor on \S+ has not answered since .*: killed, so that Ray starts it again", said)


def test_a_row_that_kills_every_engine_is_quarantined_and_the_run_goes_on(
    undisturbed: dict[str, Any],
    make_config: MakeConfig,
    tmp_path: Path,
    socket_path: Path,
) -> None:
    poisoned = undisturbed["trace"][5]["row"]

    def rule(said: Said) -> str | None:
        return said["who"] if said["state"] == "generating" and poisoned in said["rows"] else None

    with Listener(socket_path, rule) as listener:
        folder = train(make_config(tmp_path / "run", *KEYS))
    # Twice with its rollout batch, once alone.
    assert [len(said["rows"]) for said in listener.killed] == [4, 4, 1]
    (aside,) = lines(folder / "quarantined.jsonl")
    assert aside["row"] == poisoned
    assert "rollout-0" in aside["cause"]
    assert len(lines(folder / "metrics.jsonl")) == 4
    trained = Counter((line["epoch"], line["row"]) for line in lines(folder / "trace.jsonl"))
    expected = Counter((line["epoch"], line["row"]) for line in undisturbed["trace"] if line["row"] != poisoned)
    assert trained == expected


def test_a_dead_controller_ends_the_run_in_one_line_and_leaves_the_learners_room_to_the_next_training(
    ray_cluster: None, make_config: MakeConfig, tmp_path: Path, socket_path: Path
) -> None:
    def kill(_: Said) -> None:
        alive = ray._private.state.actors(actor_state_name="ALIVE").values()
        pids = {actor["ActorClassName"]: actor["Pid"] for actor in sorted(alive, key=lambda each: each["StartTime"])}
        # That one would ask another cluster on this machine, which does not know the controller.
        assert "PlacementGroupCleaner" not in pids
        os.kill(pids["TrainController"], signal.SIGKILL)

    others = ray.util.placement_group([{"CPU": 1}])
    before = held()
    with (
        Listener(socket_path, once("learner-0", "forward", 1), act=kill),
        pytest.raises(RaftError, match=r"Ray Train's controller died .*; go on with --resume"),
    ):
        train(make_config(tmp_path / "run", "distill.method=sft"))
    assert held() == before
    ray.util.remove_placement_group(others)


def test_learners_that_find_no_room_end_the_run_and_their_controller_is_not_taken_for_hung(
    ray_cluster: None, make_config: MakeConfig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Its 41 tries of a second each take longer than it may be silent.
    monkeypatch.setattr(watch, "CONTROLLER_SILENCE", 30.0)
    monkeypatch.setattr(start, "PLACING", 1.5)
    monkeypatch.setenv("RAY_TRAIN_WORKER_GROUP_START_TIMEOUT_S", "1")
    monkeypatch.setattr(start, "ScalingConfig", lambda **_: ScalingConfig(resources_per_worker={"lost node": 1}))
    with pytest.raises(RaftError, match=r"no room for learner\.num_workers=1, for over learner\.timeout=60 s in all"):
        train(make_config(tmp_path / "run", "distill.method=sft", "learner.timeout=60"))
