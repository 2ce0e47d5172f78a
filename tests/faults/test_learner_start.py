"""A learner dies before its training loop has begun, where Ray Train does not mend it as it mends later deaths."""

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import ray
from listener import Listener, first_of, once
from placements import held
from run_files import lines, outcome

from actors.distill.learner import train_loop
from actors.run import train
from actors.runtime.process_group import ProcessGroupBackend, ProcessGroupConfig
from raft_ray.config import Config
from raft_ray.errors import RaftError
from raft_ray.system.announce import announce

pytestmark = [pytest.mark.timeout(1200), pytest.mark.usefixtures("ray_cluster")]
ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
STATES = ("joining", "importing")


class Joining(ProcessGroupBackend):
    def on_start(self, worker_group: Any, backend_config: Any) -> None:
        worker_group.execute(announce, "learner-0", "joining")
        super().on_start(worker_group, backend_config)


class JoiningConfig(ProcessGroupConfig):
    backend_cls = Joining


class Importing:
    """A learner imports transformers while it unpickles its loop, which takes most of its start."""

    def __reduce__(self) -> Any:
        return announce, ("learner-0", "importing")


@pytest.fixture(autouse=True)
def announced(monkeypatch: pytest.MonkeyPatch) -> None:
    importing = Importing()
    monkeypatch.setattr("actors.distill.start.ProcessGroupConfig", JoiningConfig)
    monkeypatch.setattr("actors.distill.start.train_loop", lambda arguments: importing or train_loop(arguments))


def test_learners_that_die_while_they_start_again_go_on_from_the_checkpoint_and_keep_no_room(
    undisturbed_run: Path, make_config: Callable[..., Config], tmp_path: Path, socket_path: Path
) -> None:
    rules = first_of([once("learner-0", "backward", 3), *(once("learner-0", state, count=2) for state in STATES)])
    before = held()
    with Listener(socket_path, rules) as listener:
        train(
            make_config(tmp_path / "run", "learner.max_steps=4", "learner.checkpoint_every=2", "learner.max_restarts=3")
        )
    assert [said["state"] for said in listener.killed] == ["backward", *STATES]
    assert [said["step"] for said in listener.heard if said["state"] == "begin"] == [0, 2]
    assert outcome(tmp_path / "run") == outcome(undisturbed_run)
    # Ray Train itself restarts a learner that dies while it imports.
    assert sum("failed while starting" in event["text"] for event in lines(tmp_path / "run" / "events.jsonl")) == 1
    assert held() == before


def test_learners_that_die_at_every_start_end_the_run_also_where_it_waits_for_nodes(
    make_config: Callable[..., Config], tmp_path: Path, socket_path: Path
) -> None:
    config = make_config(tmp_path / "run", "distill.method=sft", "run.wait_for_nodes=true", "learner.max_restarts=1")
    before = held()
    with (
        Listener(socket_path, lambda said: said["who"] if said["state"] == "joining" else None) as listener,
        pytest.raises(RaftError, match=r"a learner failed while starting: .*learner\.max_restarts=1"),
    ):
        train(config)
    assert len(listener.killed) == 2
    assert held() == before
