"""The flow of rows among actors of the test's own, in one process: who is started, who waits, who goes, and when."""

import asyncio
import sys
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import ray
from flow_fakes import PACKED, Actor, Running
from probe_fakes import validation_set

from actors.distill import flow
from actors.distill.actor_group import MAX_FAILED_STARTS, Activity
from actors.distill.evaluations import ValidationBatch, ValidationRound
from actors.distill.metrics import Metrics
from actors.engine.weight_sync import WeightVersion
from actors.runtime.remote import FACTOR, ActorLost, DataLost
from raft_ray.config import settings
from raft_ray.distill.trajectory import RolloutBatch, Trajectory
from raft_ray.errors import RaftError
from raft_ray.models.prompts import EncodedRow, EncodedRows

Start = Callable[..., Running]


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Start:
    """`start(rows, *keys, **functions)`: a flow over so many rows, four per step, whose rollout actors do as told."""
    keys = ("data.train=unused.jsonl", "sync.max_staleness=1", "learner.global_batch_size=4")

    def started(rows: int, *more: str, **options: Any) -> Running:
        return Running(settings.load("raft", [*keys, *more]), rows, monkeypatch, **options)

    return started


async def test_every_row_is_trained_once_however_many_actors_there_are(start: Start) -> None:
    running = start(40, "rollout.actors=5", "learner.global_batch_size=8")
    trained = [info for step in range(5) for info in await running.train(step)]
    assert sorted(info.sample_id.row for info in trained) == list(range(40))
    assert all(0 <= index // 8 - info.version <= 1 for index, info in enumerate(trained))


async def test_ranks_share_rows_out_by_all_that_they_read_of_them(start: Start) -> None:
    running = start(4)
    first, _, third, _ = running.flow.ledger.order.batch_of(0)
    lengths = {first.row: 9, third.row: 9}
    running.flow._table = EncodedRows(EncodedRow(row, [1] * lengths.get(row, 1), [2], [3]) for row in range(4))
    await running.shard(0)
    shards = [{info.sample_id for info, _ in running.flow.ledger.shard(0, rank, 2) or []} for rank in range(2)]
    assert [len(shard & {first, third}) for shard in shards] == [1, 1]


async def test_given_trajectories_are_of_the_newest_version_and_need_no_rollout_actor(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def score(_: Actor, made: list[Trajectory]) -> Any:
        assert [each.token_ids.tolist() for each in made] == [[2]] * 4
        return [([each.info for each in made], 0.0), *made]

    monkeypatch.setattr(ray, "put", lambda value: value)
    given = ("distill.method=opd", "distill.off_policy=true", "sync.max_staleness=0")
    running = start(12, *given, teacher={"score": score})
    for step in range(3):
        assert {info.version for info in await running.train(step, pushed=True)} == {step}
    assert not running.made


async def test_where_learners_are_the_teacher_a_step_is_ready_once_it_is_sampled_and_has_its_rollout_batches(
    start: Start,
) -> None:
    running = start(12, "teacher.place=learner", "learner.lora.rank=4", "rollout.batch_rows=2")
    for step in range(3):
        infos = await running.shard(step)
        assert len(infos) == 4
        found = running.flow.ledger.shard(step, 0, 1)
        assert len({id(ref) for _, ref in found}) == 2
        for info, trajectories in found:
            assert info in await trajectories
        # Rollouts of the next step do not wait for this one's scoring.
        await running.settled()
        assert running.flow.ledger.generated_whole(step + 1) or step == 2
        done = replace(infos[0], teacher_mass=0.5)
        running.flow.ledger.scored_by_learners[done.sample_id] = done
        assert running.flow.ledger.done(step) == [done, *infos[1:]]
        running.flow.publish(WeightVersion(step + 1, PACKED))
    assert not running.flow.ledger.scored_by_learners


@pytest.mark.parametrize("staleness", [0, 1])
async def test_an_evaluation_goes_before_all_rollouts_and_loses_no_part_with_an_actor(
    start: Start, staleness: int
) -> None:
    said: list[tuple[str, int]] = []

    async def answer(actor: Actor, part: ValidationBatch) -> Any:
        said.append(("answer", part.step))
        await asyncio.sleep(0)
        if len(said) == 2:
            raise ActorLost(f"{actor.name} died while answering")
        return await actor._answer(part)

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        said.append(("generate", batch.step))
        return await actor._generate(batch)

    running = start(16, f"sync.max_staleness={staleness}", "rollout.actors=2", generate=generate, answer=answer)
    await running.shard(0)
    await running.settled()
    before = len(said)
    said.clear()
    asked = validation_set(128)
    going = running.flow.evaluation = ValidationRound(1, asked)
    await running.train(0)
    await running.loops.wait_for(lambda: going.complete, lambda: "it")
    assert sorted(key.question for key in going.run.answers) == list(range(128))
    # Four parts, one of them twice, and the scoring.
    assert said[:6] == [("answer", 1)] * 6
    for step in range(1, 4):
        await running.train(step)
    assert before + [what for what, _ in said].count("generate") == 8
    assert running.flow.evaluation is None


async def test_without_rollouts_the_actors_answer_evaluations_alone(start: Start) -> None:
    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        raise AssertionError("there is nothing to sample")

    running = start(8, "distill.method=sft", "eval.every=1", generate=generate)
    asked = validation_set()
    going = running.flow.evaluation = ValidationRound(0, asked)
    await running.loops.wait_for(lambda: going.complete, lambda: "it")
    await running.settled()
    assert running.loops.error is None


async def test_an_actor_that_dies_at_every_start_is_given_up_with_the_cause_of_its_first_death(start: Start) -> None:
    deaths = 0

    async def ready(_: Actor) -> str:
        nonlocal deaths
        deaths += 1
        raise ActorLost(f"rollout-0 died while starting: cause {deaths}")

    running = start(8, "rollout.max_restarts=50", ready=ready)
    with pytest.raises(RaftError, match=r"cause 1 \(its start failed twice in a row, so it is not started again\)"):
        await running.shard(0)
    assert deaths == MAX_FAILED_STARTS


async def test_an_actor_that_does_not_answer_in_time_is_named(start: Start) -> None:
    async def ready(_: Actor) -> str:
        await asyncio.sleep(60)
        return "late"

    running = start(8, "rollout.timeout=0.01", ready=ready)
    with pytest.raises(
        RaftError, match=r"rollout-0: still starting after 0\.01 s; if it is slow, raise rollout\.timeout"
    ):
        await running.shard(0)


async def test_a_teacher_has_more_time_for_more_tokens(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    """After short answers it would be killed for long ones, again and again, until their rows are quarantined."""
    limits = []

    async def noted(ref: Any, limit: float, who: str, doing: str) -> Any:
        limits.extend([limit] if doing.startswith("scoring") else [])
        return await ref

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        infos = [replace(info, length=199 if batch.step else 1) for info in (await actor._generate(batch))[0]]
        return infos, infos

    monkeypatch.setattr(flow, "within", noted)
    running = start(8, "sync.max_staleness=0", "teacher.timeout=1e6", generate=generate)
    monkeypatch.setattr(Metrics, "doing", lambda *_: nullcontext(lambda: 10.0))
    for step in range(2):
        await running.train(step)
    assert limits == [1e6, 100 * 10.0 * FACTOR]


async def test_an_actor_that_is_given_up_is_no_longer_wanted_while_others_go_on(start: Start) -> None:
    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        if actor.name == "rollout-0":
            raise ActorLost("rollout-0 died while generating")
        return await actor._generate(batch)

    running = start(16, "rollout.actors=2", "rollout.max_restarts=0", "learner.global_batch_size=8", generate=generate)
    assert len(await running.shard(0)) == 8
    assert (running.rollouts.wanted, running.flow.growth.waits) == (1, None)
    assert [what for what, _ in running.events] == ["lost", "given up", "notice"]


async def test_an_actor_that_dies_again_and_again_stops_the_run_by_name_node_and_cause(start: Start) -> None:
    async def load_weights(actor: Actor, weights: WeightVersion) -> float:
        raise ray.exceptions.ActorDiedError

    running = start(8, "rollout.max_restarts=1", load_weights=load_weights)
    message = r"^rollout-0 on here died while loading weights of version 0: .* \(.* 1 times, rollout\.max_restarts=1\)$"
    with pytest.raises(RaftError, match=message):
        await running.shard(0)
    assert len(running.made) == 2


async def test_deaths_after_a_start_do_not_add_up_to_a_start_that_fails(start: Start) -> None:
    died = []

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        if len(died) < MAX_FAILED_STARTS + 2:
            died.append(batch)
            raise ActorLost("died while generating")
        return await actor._generate(batch)

    running = start(
        4, "learner.global_batch_size=1", "rollout.batch_rows=1", "rollout.max_failures=9", generate=generate
    )
    assert len(await running.shard(0)) == 1
    assert len(died) == MAX_FAILED_STARTS + 2


async def test_actors_that_are_dismissed_while_actors_are_held_leave_after_the_push(start: Start) -> None:
    running = start(16, "rollout.actors=4")
    await running.shard(0)
    held = await running.flow.hold(1)
    assert len(held) == 4
    await running.flow.resize(2)
    await running.settled()
    assert not any(actor.killed for actor in running.made)
    await running.train(0, pushed=True)
    await running.settled()
    assert [actor.name for actor in running.made if actor.killed] == ["rollout-2", "rollout-3"]
    assert len(await running.shard(1)) == 4


async def test_a_process_that_takes_the_place_of_a_held_one_is_not_taken_to_have_what_was_pushed(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("actors.distill.actor_group.PING", 0.0)
    dead: list[Actor] = []

    async def ready(actor: Actor) -> str:
        if actor in dead:
            raise ActorLost(f"{actor.name} died while waiting for work")
        return "here"

    running = start(16, "rollout.actors=2", ready=ready)
    await running.shard(0)
    held = await running.flow.hold(1)
    dead.append(held["rollout-0"])
    await running.settled()
    assert len(running.made) == 3
    await running.train(0, pushed=True)
    assert {actor.name: actor.version for actor in running.rollouts} == {"rollout-0": None, "rollout-1": 1}


async def test_weights_that_a_process_took_up_before_it_died_are_not_taken_to_be_its_successors(start: Start) -> None:
    writes, loaded = asyncio.Event(), asyncio.Event()

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        if batch.step == 1 and actor is running.made[0]:
            writes.set()
            await loaded.wait()
            raise ActorLost(f"{actor.name} died while generating")
        return await actor._generate(batch)

    async def load_weights(actor: Actor, weights: WeightVersion) -> float:
        if weights.version == 1 and actor is running.made[0]:
            loaded.set()
            while len(running.made) < 2:
                await asyncio.sleep(0)
        return await actor._load_weights(weights)

    running = start(8, "sync.in_flight=true", generate=generate, load_weights=load_weights)
    await writes.wait()
    await running.train(0)
    assert [info.version for info in await running.shard(1)] == [1] * 4


async def test_an_actor_that_dies_when_it_is_to_leave_is_not_started_again(start: Start) -> None:
    dies = asyncio.Event()

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        if actor.name == "rollout-1":
            await dies.wait()
            raise ActorLost("rollout-1 died while generating")
        return await actor._generate(batch)

    running = start(16, "rollout.actors=2", generate=generate)
    await running.settled()
    await running.flow.resize(1)
    dies.set()
    assert len(await running.train(0)) == 4
    assert [actor.name for actor in running.made] == ["rollout-0", "rollout-1"]
    assert [actor.name for actor in running.rollouts] == ["rollout-0"]
    assert running.rollouts.wanted == 1


async def test_an_actor_whose_version_was_lost_does_not_keep_a_push_waiting(start: Start) -> None:
    async def load_weights(actor: Actor, weights: WeightVersion) -> float:
        raise DataLost("the owner of the weights died")

    running = start(8, load_weights=load_weights)
    await running.settled()
    (member,) = running.rollouts
    assert (member.state, member.version, running.flow.stranded(0)) == (Activity.WAITING, None, True)
    assert list(await running.flow.hold(1)) == ["rollout-0"]
    running.made[0].version = 1
    running.flow.publish(WeightVersion(1))
    await running.settled()
    assert member.version == 1
    assert [info.version for info in await running.shard(0)] == [1] * 4


async def test_a_push_waits_for_the_first_actor_that_can_take_part_and_for_no_other(start: Start) -> None:
    begins = {"rollout-0": asyncio.Event(), "rollout-1": asyncio.Event()}

    async def ready(actor: Actor) -> str:
        await begins[actor.name].wait()
        return "here"

    running = start(8, "rollout.actors=2", ready=ready)
    held = asyncio.ensure_future(running.flow.hold(1))
    await running.settled()
    assert not held.done()
    begins["rollout-0"].set()
    assert list(await held) == ["rollout-0"]


async def test_a_step_is_cut_for_the_actors_that_are_there_not_for_those_that_are_wanted(start: Start) -> None:
    batches: list[RolloutBatch] = []

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        batches.append(batch)
        return await actor._generate(batch)

    running = start(
        36, "rollout.actors=2", "learner.global_batch_size=12", "sync.max_staleness=0", room=3, generate=generate
    )
    await running.flow.resize(50)
    await running.settled()
    assert (len(running.rollouts), running.rollouts.wanted) == (3, 50)
    assert running.flow.growth.waits == "47 of 50 wait for room, each takes 1 CPUs"
    batches.clear()
    await running.train(0)
    await running.train(1)
    assert {len(batch.sample_ids) for batch in batches if batch.step == 1} == {4}
    running.room = 4
    while len(running.rollouts) < 4:
        await asyncio.sleep(0.01)
    await running.flow.resize(1)
    assert running.flow.growth.waits is None


def work_of_a_step(actors: int, start: Start) -> int:
    """Calls of Python functions in the flow, the loops and the books for a step with one rollout batch an actor."""
    calls = 0
    files = tuple(f"/{name}.py" for name in ("flow", "loops", "actor_group", "ledger", "order"))

    def count(frame: Any, event: str, _: Any) -> None:
        nonlocal calls
        # Comprehensions and generators count too: they are where a scan would hide.
        calls += event == "call" and frame.f_code.co_filename.endswith(files)

    async def work() -> None:
        running = start(5 * actors, f"rollout.actors={actors}", f"learner.global_batch_size={actors}")
        await running.train(0)
        await running.train(1)
        sys.setprofile(count)
        await running.train(2)
        sys.setprofile(None)

    asyncio.run(work())
    return calls


def test_the_work_of_a_step_grows_with_its_chunks_and_no_faster(start: Start) -> None:
    few, many = (work_of_a_step(actors, start) / actors for actors in (16, 128))
    assert many < 1.2 * few


@pytest.mark.parametrize("role", ["rollout", "teacher"])
async def test_an_actor_that_dies_while_it_waits_for_work_is_replaced_before_there_is_any(
    role: str, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("actors.distill.actor_group.PING", 0.0)
    answers: dict[str, int] = {}

    async def ready(actor: Actor) -> str:
        """The first process of the role's dies after its start, while it is idle."""
        answers[actor.name] = answers.get(actor.name, 0) + 1
        if actor.name == f"{role}-0" and answers[actor.name] == 2:
            raise ActorLost(f"{role}-0 died while waiting for work")
        return "here"

    running = start(24, "rollout.actors=2", teacher={"ready": ready}, ready=ready)
    await running.settled()
    assert ("lost", f"{role}-0 died while waiting for work") in running.events
    trained = [info for step in range(6) for info in await running.train(step)]
    assert sorted(info.sample_id.row for info in trained) == list(range(24))


async def test_a_teacher_that_dies_leaves_what_is_sampled_to_the_next_until_a_row_has_killed_several(
    start: Start,
) -> None:
    sampled: list[int] = []

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        sampled.append(len(batch.sample_ids))
        return await actor._generate(batch)

    async def score(actor: Actor, infos: Any) -> Any:
        if poisoned in [info.sample_id for info in await infos]:
            raise ActorLost(f"{actor.name} died while scoring")
        return await actor._score(infos)

    running = start(4, "teacher.max_restarts=9", generate=generate, teacher={"score": score})
    poisoned, *others = running.flow.ledger.order.batch_of(0)
    assert [info.sample_id for info in await running.shard(0)] == others
    # Once for two teachers, then row by row.
    assert sampled == [4, 1, 1, 1, 1]


@pytest.mark.parametrize("poisoned", [False, True])
async def test_batches_that_wait_share_a_call_and_only_the_row_that_kills_teachers_is_lost(
    start: Start, poisoned: bool
) -> None:
    calls: list[int] = []

    async def score(actor: Actor, *batches: Any) -> Any:
        calls.append(len(batches))
        await running.settled()
        if poisoned and last in [info.sample_id for batch in batches for info in await batch]:
            raise ActorLost(f"{actor.name} died while scoring")
        return await actor._score(*batches)

    running = start(8, "rollout.actors=8", "learner.global_batch_size=8", teacher={"score": score})
    *others, last = running.flow.ledger.order.batch_of(0)
    assert [info.sample_id for info in await running.shard(0)] == others + [last] * (not poisoned)
    assert max(calls) > 1


async def test_a_node_that_takes_idle_engines_with_it_costs_no_row(start: Start) -> None:
    died, dead = asyncio.Event(), list[Actor]()

    async def ready(actor: Actor) -> str:
        if actor in dead:
            raise ActorLost(f"{actor.name} died with its node")
        return "here"

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        if actor is running.made[0]:
            await died.wait()
        if actor in dead:
            raise ActorLost(f"{actor.name} died with its node")
        return await actor._generate(batch)

    async def load(actor: Actor, weights: WeightVersion) -> float:
        await ready(actor)
        return await actor._load_weights(weights)

    running = start(4, "rollout.actors=4", "sync.max_staleness=0", ready=ready, generate=generate, load_weights=load)
    await running.settled()
    dead += running.made
    died.set()
    assert len(await running.shard(0)) == 4
    assert not running.flow.ledger.quarantined


async def test_a_chunk_that_comes_while_its_actor_is_found_dead_goes_to_another(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("actors.distill.actor_group.PING", 0.0)
    dies = asyncio.Event()

    async def ready(actor: Actor) -> str:
        if actor.name == "rollout-0" and actor.version >= 0 and not dies.is_set():
            await dies.wait()
            raise ActorLost("rollout-0 died while waiting for work")
        return "here"

    running = start(24, "rollout.actors=2", ready=ready)
    await running.settled()
    await running.train(0)
    dies.set()
    trained = [info for step in range(1, 6) for info in await running.train(step)]
    assert sorted({info.sample_id.row for info in trained}) == sorted(info.sample_id.row for info in trained)
    assert len(trained) == 20


def test_a_wait_for_samples_looks_at_no_rollout_actor_where_weights_are_not_pushed() -> None:
    """Every rank looks after every change, and there may be hundreds of both."""
    assert not flow.Flow.stranded(SimpleNamespace(_unloadable=False), 0)  # type: ignore[arg-type]


@pytest.mark.parametrize(("waits", "cpus", "lives"), [(True, 1, True), (False, 1, False), (True, 99, False)])
async def test_waiting_for_a_node_is_no_failed_start(
    start: Start, monkeypatch: pytest.MonkeyPatch, waits: bool, cpus: int, lives: bool
) -> None:
    looks: list[None] = []
    nodes = [{"Alive": True, "Resources": {"CPU": cpus, "GPU": 99}}]
    monkeypatch.setattr(ray, "nodes", lambda: looks.append(None) or nodes)

    async def ready(_: Actor) -> str:
        for _look in iter(lambda: len(looks) > 2 * MAX_FAILED_STARTS, True):
            await asyncio.sleep(0.01)
        running.rollouts.timeout *= 1000
        return "new"

    running = start(8, f"run.wait_for_nodes={waits}", "rollout.timeout=0.02", ready=ready)
    with nullcontext() if lives else pytest.raises(RaftError, match="failed twice in a row"):
        await running.shard(0)
    assert len(running.made) == (1 if lives else MAX_FAILED_STARTS)


@pytest.mark.parametrize(
    ("gpus", "actors", "staleness", "in_bursts", "rows"),
    [
        (0.25, 1, 7, True, [32, 32]),
        (1, 1, 7, False, [16] * 4),
        (1, 1, 1, False, [4] * 16),
        (1, 3, 7, False, [12] * 5 + [4]),
        (1, 4, 1, False, [2] * 32),
        (1, 2, 0, False, [2] * 32),
        (0, 2, 7, False, [2] * 32),
    ],
)
async def test_engines_on_gpus_share_out_the_steps_that_the_staleness_admits(
    start: Start, monkeypatch: pytest.MonkeyPatch, gpus: float, actors: int, staleness: int, in_bursts: bool, rows: Any
) -> None:
    calls = []

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        calls.append(len(batch.sample_ids))
        return await actor._generate(batch)

    monkeypatch.setattr(flow, "samples_in_bursts", lambda _: in_bursts)
    keys = (f"rollout.num_gpus={gpus}", f"rollout.actors={actors}", f"sync.max_staleness={staleness}")
    running = start(64, *keys, generate=generate)
    for step in range(16):
        await running.settled()
        assert all(0 <= step - info.version <= staleness for info in await running.train(step))
    assert calls == rows


async def test_weights_are_pushed_only_before_a_call_where_engine_and_learner_alternate(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(flow, "samples_in_bursts", lambda _: True)
    running = start(48, "rollout.num_gpus=0.25", "sync.max_staleness=3")
    sampled_with, pushed = [], []
    for step in range(12):
        sampled_with += {info.version for info in await running.shard(step)}
        await running.settled()
        assert not running.flow.stranded(step)
        if step < 11 and running.flow.needs_weights(step + 1):
            pushed.append(step + 1)
            for engine in (await running.flow.hold(step + 1)).values():
                engine.version = step + 1
        await running.train(step, pushed=True)

    assert pushed == [4, 8]
    assert sampled_with == [0] * 4 + [4] * 4 + [8] * 4
