"""What is done about a process that does not answer, and who waits how long in an asyncio actor; Ray is a fake."""

import asyncio
import logging
import re
import threading
from io import StringIO
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import ray
from rich.console import Console

from actors.generation import shared_cache
from actors.generation.engines import EnginePool, plan_pool
from actors.runtime import watch
from actors.runtime.loops import Loops
from actors.runtime.progress import Bars
from actors.runtime.remote import FLOOR
from actors.runtime.watch import Watch
from raft_ray.config import Config
from raft_ray.errors import RaftError


class FakeRay:
    """Calls are their own values; `hung` ones are never answered."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.hung: set[str] = set()
        self.killed: list[tuple[Any, bool]] = []
        self.changed = threading.Event()
        monkeypatch.setattr(ray, "wait", self._wait)
        monkeypatch.setattr(ray, "get", self._get)
        monkeypatch.setattr(ray, "kill", self._kill)

    def _wait(self, calls: list[Any], timeout: float) -> tuple[list[Any], list[Any]]:
        name = str(calls[0]["who"])
        return ([], calls) if name in self.hung else (calls, [])

    def _get(self, call: Any, timeout: float) -> Any:
        if call.get("who") in self.hung:
            raise ray.exceptions.GetTimeoutError
        return call

    def _kill(self, actor: Any, *, no_restart: bool) -> None:
        self.killed.append((actor.who, no_restart))
        self.hung.discard(actor.who)
        self.changed.set()


def actor(who: str, **answer: Any) -> Any:
    call = SimpleNamespace(remote=lambda *_: {"who": who, **answer})
    return Mock(who=who, progress=call, get_state=call, __ray_ready__=call)


@pytest.mark.parametrize(
    ("who", "no_restart", "words"),
    [
        (
            "pipeline",
            False,
            "the pipeline actor on .* has not answered since .*: killed, so that Ray starts it",
        ),
        ("controller", True, "Ray Train's controller on .* has not answered since .*: killed$"),
    ],
)
def test_what_the_driver_looks_after_is_killed_and_named_when_it_hangs(
    who: str, no_restart: bool, words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake = FakeRay(monkeypatch)
    monkeypatch.setattr(watch, "CONTROLLER_SILENCE", 0.2)
    monkeypatch.setattr(watch, "placements", lambda: {"the learners'"})
    console = Console(file=StringIO(), width=300)
    looked = Watch(actor("pipeline", step=1, steps=3, last=None, notices=[], pid=1), Bars(console), "Stage 2", 0.2)
    looked.controlled_by(actor("controller"))
    fake.hung.add(who)
    with looked.going_on():
        assert fake.changed.wait(30)
    assert fake.killed == [(who, no_restart)]
    (line,) = looked.trouble
    assert line in console.file.getvalue()  # type: ignore[attr-defined]
    assert re.match(words, line)


@pytest.mark.parametrize(
    ("done", "seconds", "last"),
    [
        ([], 0, None),
        ([2], 60, None),
        ([ray.exceptions.GetTimeoutError()], 60, None),
        ([5, ray.exceptions.ActorDiedError()], 60, "--resume goes on from step 2"),
        (
            [5, ray.exceptions.GetTimeoutError(), 5],
            0.1,
            "no checkpoint within learner.checkpoint_grace=0.1 s; --resume goes on from step 2",
        ),
    ],
    ids=["off", "nothing to save", "Ray has ended", "Ray ends meanwhile", "too late"],
)
def test_an_interrupt_does_not_wait_for_a_checkpoint_that_will_not_come(
    done: list[Any], seconds: float, last: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ray, "get", Mock(side_effect=done))
    monkeypatch.setattr(watch.interrupts, "grace", 0.0)
    printed = StringIO()
    Watch(Mock(), Bars(Console(file=printed, width=300)), "Stage 2", 60).await_checkpoint(lambda: [2], seconds)
    assert printed.getvalue().splitlines()[-1:] == ([last] if last else [])


def test_each_notice_is_printed_once_also_that_of_a_restarted_pipeline_actor() -> None:
    printed = StringIO()
    looked = Watch(None, Bars(Console(file=printed)), "Stage 2", 60)
    for pid, notices in ((1, "a"), (1, "ab"), (2, "c"), (2, "c"), (3, "c")):
        looked._draw({"step": None, "notices": list(notices), "pid": pid})
    assert printed.getvalue().splitlines() == [f"Stage 2: {text}" for text in "abcc"]


def test_evaluations_share_a_bar_that_ends_though_their_last_answer_is_not_seen() -> None:
    printed = StringIO()
    looked = Watch(None, Bars(Console(file=printed), lambda: 0.0), "Stage 2", 60)
    for step in (0, 0, None, 2, 4, None):
        going = None if step is None else {"step": step, "done": 32, "total": 64}
        looked._draw({"step": None, "notices": [], "pid": 1, "evaluating": going})
    lines = ["started", *(f"64/64 in 0 s step {step}" for step in (0, 2, 4))]
    assert printed.getvalue().splitlines() == [f"Stage 2: evaluation: {line}" for line in lines]


def test_a_silent_worker_of_stage_1_is_killed_if_it_is_still_there(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    fake = FakeRay(monkeypatch)
    monkeypatch.setattr(shared_cache, "SILENCE", 0.2)
    workers = {name: [actor(name)] for name in ("busy", "ended", "hangs")}
    first = iter([workers])
    fake.hung |= {"hangs", "busy"}
    cache = SimpleNamespace(
        heard=SimpleNamespace(remote=lambda: next(first, {"busy, on another host": workers["busy"]}))
    )
    with caplog.at_level(logging.WARNING), shared_cache.hung_workers_killed(cache):
        assert fake.changed.wait(30)
    assert fake.killed == [("hangs", False)]
    assert f"hangs has been silent for {shared_cache.SILENCE:.0f} s: killed, Ray Data starts it again" in caplog.text


@pytest.mark.parametrize("hangs", [1, 9])
async def test_an_engine_of_stage_1_that_hangs_is_started_again_before_another_call_gets_it(
    hangs: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake = FakeRay(monkeypatch)
    config = Config()
    config.rollout.timeout = 0.05
    config.rollout.max_failures = 2
    asked = 0

    async def generate() -> list[str]:
        nonlocal asked
        asked += 1
        while len(fake.killed) < hangs:
            await asyncio.sleep(0.01)
        return ["text"]

    call = SimpleNamespace(remote=lambda *_, **__: asyncio.ensure_future(generate()))
    engine = SimpleNamespace(who="engine", generate=call)
    pool: Any = EnginePool(plan_pool(config, "self"), {}, "run")
    named = SimpleNamespace(who="EngineActor refine-self-0 on a", handle=engine, start=0)
    if hangs == 1:
        assert await pool._generated(named, ["ask"], {"max_new_tokens": 1}) == ["text"]
        assert fake.killed == [("engine", False)]
    else:
        with pytest.raises(RaftError, match=r"self-0 on a: still generating .* killed and started again 2 times"):
            await pool._generated(named, ["ask"], {"max_new_tokens": 1})
    assert asked == 1, "Ray repeats the call by itself"


async def test_an_engine_of_stage_1_has_time_for_longer_texts_and_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = []

    async def noted(call: Any, limit: float, *_: str) -> None:
        limits.append(limit)

    monkeypatch.setattr("actors.generation.engines.within", noted)
    config = Config()
    pool: Any = EnginePool(plan_pool(config, "self"), {}, "run")
    engine = SimpleNamespace(who="", handle=Mock(), start=200)
    for tokens in (1, 1, 3 * config.rollout.max_new_tokens):
        await pool._generated(engine, ["ask"], {"max_new_tokens": tokens})
    assert limits == [each + 200 for each in (config.rollout.timeout, FLOOR, 3 * config.rollout.timeout)]


async def test_the_first_error_of_loops_is_the_one_that_is_raised() -> None:
    async def fails(text: str) -> None:
        raise RaftError(text)

    loops = Loops(5)
    loops.spawn(fails("the cause"))
    loops.spawn(fails("a consequence"))
    await asyncio.sleep(0)
    loops.fail(RaftError("another"))
    for _ in range(2):
        with pytest.raises(RaftError, match="the cause"):
            await loops.wait_for(lambda: False, lambda: "nothing")


async def test_learners_wait_as_long_as_their_limit_says_and_loops_as_long_as_learners_take() -> None:
    loops = Loops(0.01)
    patient = asyncio.create_task(loops.wait_for(lambda: False))
    await asyncio.sleep(0.02)
    assert not patient.done()
    with pytest.raises(RaftError, match=r"nothing did not come within learner\.timeout=0\.01 s"):
        await loops.wait_for(lambda: False, lambda: "nothing")
    with pytest.raises(RaftError, match="nothing did not come"):
        await patient


async def test_after_a_new_beginning_nobody_goes_on_with_what_was_before() -> None:
    """Neither the call of a learner that is gone, whose time would run out later, nor what it would begin."""
    loops, begun = Loops(5), []

    async def works() -> None:
        begun.append(1)

    wait = asyncio.create_task(loops.wait_for(lambda: False, lambda: "nothing"))
    await asyncio.sleep(0)
    await loops.end()
    loops.spawn(works())
    with pytest.raises(RaftError, match="begun anew"):
        await wait
    assert loops.error is None
    assert not begun
