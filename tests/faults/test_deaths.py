"""Each way in which a process of a real Ray can end is told in one short line, whoever waited for it."""

import os
import re
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import ray

from actors.runtime.remote import across_restarts, as_raft_error, failure, run_task
from raft_ray.errors import RaftError

pytestmark = pytest.mark.usefixtures("ray_cluster")
ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])

SUDDEN = r"\(killed or crashed; dmesg on its node shows a kill for memory\)"


class Mortal:
    def pid(self) -> int:
        return os.getpid()

    def child(self) -> Any:
        self._child = start()
        return self._child

    def stored(self) -> list[ray.ObjectRef]:
        return [ray.put(bytes(10**6))]

    def wait(self) -> None:
        signal.pause()


def start() -> Any:
    actor = ray.remote(Mortal).options(num_cpus=0).remote()
    ray.get(actor.pid.remote(), timeout=300)
    return actor


def killed(actor: Any) -> Any:
    os.kill(ray.get(actor.pid.remote(), timeout=300), signal.SIGKILL)
    return actor.wait.remote()


def ended(actor: Any) -> Any:
    ray.kill(actor)
    return actor.wait.remote()


def orphaned(actor: Any) -> Any:
    child = ray.get(actor.child.remote(), timeout=300)
    killed(actor)
    return child.wait.remote()


@pytest.mark.parametrize(
    ("death", "reason"),
    [
        (killed, f"its worker process has died {SUDDEN}"),
        (ended, r"it was killed by `ray\.kill`"),
        (orphaned, f"its owner has died {SUDDEN}"),
    ],
)
def test_a_dead_actor_is_named_with_the_reason_alone(death: Callable[[Any], Any], reason: str) -> None:
    actor = start()
    with pytest.raises(ray.exceptions.ActorDiedError) as caught:
        ray.get(death(actor), timeout=300)
    assert re.fullmatch(rf"Mortal on \S+ \(pid \d+\) died: {reason}", str(as_raft_error(caught.value)))
    assert re.fullmatch(f"a died while generating: {reason}", str(failure(caught.value, "a", "generating")))


def test_a_call_outlasts_a_restart_but_does_not_wait_for_an_actor_that_is_dead_for_good() -> None:
    actor: Any = ray.remote(Mortal).options(num_cpus=0, max_restarts=1).remote()
    first = across_restarts(actor.pid.remote, 300)
    calls = [killed(actor)]
    assert across_restarts(lambda: calls.pop() if calls else actor.pid.remote(), 300) != first
    killed(actor)
    with pytest.raises(ray.exceptions.ActorDiedError):
        across_restarts(actor.pid.remote, 1e6)


def fetch_until_lost(ref: ray.ObjectRef) -> None:
    """The node serves its copy until it has heard of the owner's death."""
    for _ in range(3000):
        ray.get(ref, timeout=300)
        time.sleep(0.1)


def test_an_object_that_went_with_its_owner_is_told_without_ids() -> None:
    actor = start()
    (ref,) = ray.get(actor.stored.remote(), timeout=300)
    killed(actor)
    with pytest.raises(ray.exceptions.OwnerDiedError) as caught:
        fetch_until_lost(ref)
    found = failure(caught.value, "rollout-0", "loading")
    assert str(found) == "rollout-0: an object was lost while loading: The object's owner has exited"


@pytest.mark.parametrize(("dies", "tries", "words"), [(True, 4, "^a task: the process died"), (False, 1, "^refused$")])
def test_a_task_is_repeated_a_few_times_if_it_dies_and_not_if_it_refuses(
    dies: bool, tries: int, words: str, tmp_path: Path
) -> None:
    def work() -> None:
        with (tmp_path / "tries").open("a") as file:
            file.write(".")
        if dies:
            os.kill(os.getpid(), signal.SIGKILL)
        raise RaftError("refused")

    with pytest.raises(RaftError, match=words):
        run_task(work, {"num_cpus": 0}, 300, "a task")
    assert len((tmp_path / "tries").read_text()) == tries
