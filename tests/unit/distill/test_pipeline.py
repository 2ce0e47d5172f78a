"""The pipeline actor in the test's process, among rollout actors and teachers that do no work: what learners get from
it, what it does about losses, and what it answers to `raft-ray status`."""

import asyncio
import json
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from flow_fakes import PACKED, Actor
from probe_fakes import validation_set

from actors.distill import pipeline as module
from actors.distill.pipeline import BeginAnewError, PipelineActor
from actors.engine.weight_sync import WeightVersion
from actors.runtime.remote import ActorLost, DataLost, StartFailed
from raft_ray.config import settings
from raft_ray.distill.order import Phase, RowOrder
from raft_ray.distill.trajectory import RolloutBatch, SampleInfo
from raft_ray.errors import RaftError
from raft_ray.evaluate.validation import BATCH_SIZE
from raft_ray.models.output_measures import Drift
from raft_ray.models.prompts import EncodedRow, EncodedRows
from raft_ray.runs.spans import read_spans

ROWS = 16
ORDER = RowOrder(ROWS, 4, 1, 0)


class Started(PipelineActor):
    """With the actors that it `made`, by name; `functions` are what its rollout actors do in their own way."""

    def __init__(self, folder: Path, keys: tuple[str, ...], functions: dict[str, Callable[..., Any]]) -> None:
        self.made: dict[str, Actor] = {}
        keys = ("data.train=unused.jsonl", "learner.global_batch_size=4", "sync.max_staleness=0", *keys)

        def make(role: str, table: list[Any], name: str) -> Any:
            self.made[name] = Actor(name, **(functions if role == "rollout" else {}))
            return self.made[name]

        config = settings.load("raft", list(keys))
        super().__init__(config.plan, replace(ORDER, stream=config.plan.table), str(folder), make)

    async def begins(self, step: int = 0) -> None:
        table: Any = asyncio.get_running_loop().create_future()
        table.set_result(EncodedRows(EncodedRow(row, [1], [2], [3]) for row in range(ROWS)))
        await self.begin(WeightVersion(step, PACKED, nbytes=100), [table])

    async def shard(self, step: int) -> list[SampleInfo]:
        return [info for info, _ in await self.next_batch(step, 0, 1)]

    async def publishes(self, version: int, packed: Any = PACKED, **seconds: float) -> None:
        await self.publish(WeightVersion(version, packed, nbytes=100), {"tokens": 1, "seconds": seconds})

    async def pushes(self, version: int) -> dict[str, Actor]:
        """What a back end does that pushes: into actors that rest."""
        held = await self.hold(version)
        for actor in held.values():
            actor.version = version
        await self.publishes(version, None)
        return held

    def states(self) -> dict[str, str]:
        status = self.status()
        return {each["name"]: each["state"] for each in [*status["actors"], *status["ranks"]]}


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Started]:
    """`start(*keys, **functions)`, for steps of four rows."""
    monkeypatch.setattr(module, "log_to_file", lambda *_: None)
    monkeypatch.setattr("actors.distill.actor_group.kill", lambda _: None)
    return lambda *keys, **functions: Started(tmp_path, keys, functions)


async def test_teachers_come_to_a_shared_gpu_when_its_engine_has_measured_what_is_free(
    start: Callable[..., Started],
) -> None:
    measured = asyncio.Event()

    async def ready(actor: Actor) -> str:
        await measured.wait()
        return "here"

    pipeline = start("rollout.num_gpus=0.25", "teacher.num_gpus=0.15", "learner.num_gpus=0.6", ready=ready)
    begins = asyncio.ensure_future(pipeline.begins())
    await asyncio.sleep(0.01)
    assert list(pipeline.made) == ["rollout-0"]
    measured.set()
    await begins
    assert list(pipeline.made) == ["rollout-0", "teacher-0"]
    assert len(await pipeline.shard(0)) == 4


@pytest.mark.parametrize("role", ["rollout", "teacher"])
async def test_new_learners_hear_that_a_role_was_given_up_meanwhile(start: Callable[..., Started], role: str) -> None:
    async def dies(*_: Any) -> None:
        raise ActorLost("it died")

    pipeline = start(f"{role}.max_restarts=0")
    pipeline._make = lambda kind, _, name: Actor(name, ready=dies) if kind == role else Actor(name)
    await pipeline.begins()
    for call in (pipeline.shard, pipeline.begins):
        with pytest.raises(RaftError, match=f"it died .*{role}.max_restarts=0"):
            await call(0)


async def test_no_actor_is_sent_weights_that_another_has_found_lost(start: Callable[..., Started]) -> None:
    sent = []

    async def ready(actor: Actor) -> str:
        if actor.name == "rollout-1" and not sent:  # It is still busy with earlier weights when it gets its batch.
            await list(pipeline._rollouts)[1].loading.acquire()
        return "here"

    async def load_weights(_: Actor, weights: WeightVersion) -> None:
        while len(pipeline._flow._working()) < 2:
            await asyncio.sleep(0.01)
        sent.append(weights.packed)
        raise DataLost("gone")

    pipeline = start("rollout.actors=2", ready=ready, load_weights=load_weights)
    await pipeline.begins()
    while pipeline._flow.published.packed:
        await asyncio.sleep(0.01)
    list(pipeline._rollouts)[1].loading.release()
    while pipeline._flow._working():
        await asyncio.sleep(0.01)
    assert sent == [PACKED]


async def test_no_engine_starts_for_a_run_whose_model_is_only_to_be_exported(start: Callable[..., Started]) -> None:
    for keys, made in (((), []), (("eval.every=2",), ["rollout-0", "teacher-0"])):
        pipeline, table = start(*keys), asyncio.get_running_loop().create_future()
        table.set_result(EncodedRows([EncodedRow(0, [1], [2], [3])]))
        await pipeline.prepare([table], ORDER.steps)
        assert list(pipeline.made) == made


async def test_held_actors_rest_until_the_pushed_version_is_published_and_then_serve_it(
    start: Callable[..., Started],
) -> None:
    called: list[str] = []

    async def load_weights(actor: Actor, weights: WeightVersion) -> float:
        called.append(f"load {weights.version}")
        return await actor._load_weights(weights)

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        called.append(f"generate {batch.step}")
        return await actor._generate(batch)

    keys = ("rollout.actors=2", "sync.max_staleness=1", "sync.backend=nccl")
    pipeline = start(*keys, load_weights=load_weights, generate=generate)
    await pipeline.begins()
    assert len(await pipeline.shard(0)) == 4
    await pipeline.hold(1)
    before = list(called)
    assert [pipeline.states()[name] for name in ("rollout-0", "rollout-1")] == ["waits for slots"] * 2
    await asyncio.sleep(0.01)
    assert called == before
    assert set(await pipeline.pushes(1)) == {"rollout-0", "rollout-1"}
    # Two versions of the weights count, also where they were pushed.
    assert pipeline.progress()["last"]["object_store_peak"] >= 2 * 100
    assert {info.version for info in await pipeline.shard(1)} <= {0, 1}
    await pipeline.pushes(2)
    assert {info.version for info in await pipeline.shard(2)} <= {1, 2}
    assert {line for line in called if line.startswith("load")} == {"load 0"}


async def test_an_actor_that_is_busy_is_offered_new_weights_where_they_may_come_in_flight(
    start: Callable[..., Started],
) -> None:
    came = asyncio.Event()

    async def load_weights(actor: Actor, weights: WeightVersion) -> float:
        if weights.version == 1:
            came.set()
        return await actor._load_weights(weights)

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        if batch.step == 1:
            await came.wait()
        return await actor._generate(batch)

    pipeline = start("sync.max_staleness=1", "sync.in_flight=true", load_weights=load_weights, generate=generate)
    await pipeline.begins()
    assert {info.version for info in await pipeline.shard(0)} == {0}
    await pipeline.publishes(1)
    # Without the offer its rollout batch would never end.
    assert {info.version for info in await pipeline.shard(1)} == {1}
    await pipeline.publishes(2)
    assert {info.version for info in await pipeline.shard(2)} <= {1, 2}


async def test_a_rank_may_wait_for_an_evaluation_before_its_version_is_published(start: Callable[..., Started]) -> None:
    """Without rollouts no engine has the version before."""
    pipeline, drift = start("distill.method=sft", "eval.every=2", "learner.num_workers=2"), Drift(0.0, 0.0, 1.0, 1, 1)
    pipeline._validation.questions = validation_set(answers=["a"])
    await pipeline.begins()
    await pipeline.evaluated(0, 0, drift)
    await pipeline.publishes(1, None)
    early = asyncio.ensure_future(pipeline.evaluated(2, 1, None))
    await asyncio.sleep(0.01)
    await pipeline.publishes(2)
    assert await pipeline.evaluated(2, 0, drift) == await early


async def test_a_rank_hears_of_each_part_of_an_evaluation(start: Callable[..., Started]) -> None:
    """So no time limit has to cover all of them."""
    parts = asyncio.Semaphore(0)

    async def answer(actor: Actor, part: Any) -> Any:
        await parts.acquire()
        return await actor._answer(part)

    pipeline = start("eval.every=2", "learner.timeout=30", answer=answer)
    pipeline._validation.questions = validation_set(3 * BATCH_SIZE)
    await pipeline.begins()
    for complete in (False, False, False, True, True):
        parts.release()
        assert await pipeline.answered(0, 0) is complete


async def test_it_goes_on_answering_while_records_are_rewound(
    start: Callable[..., Started], monkeypatch: pytest.MonkeyPatch
) -> None:
    pipeline, loop, answered = start(), asyncio.get_running_loop(), threading.Event()

    def rewind(step: int) -> None:
        loop.call_soon_threadsafe(answered.set)
        assert answered.wait(30)

    monkeypatch.setattr(pipeline._records, "rewind", rewind)
    await pipeline.begins()
    assert answered.is_set()


async def test_of_learners_that_begin_at_once_the_last_alone_have_a_flow(start: Callable[..., Started]) -> None:
    pipeline, flows = start(), []

    async def begins() -> None:
        await pipeline.begins()
        flows.append(pipeline._flow)

    await asyncio.gather(begins(), begins(), begins())
    assert [flow.loops.ended for flow in flows] == [True, True, False]


async def test_samples_that_a_learner_cannot_fetch_are_made_again(start: Callable[..., Started]) -> None:
    pipeline = start()
    await pipeline.begins()
    before = await pipeline.shard(0)
    await pipeline.regenerate(0, [before[1].sample_id])
    assert [info.sample_id for info in await pipeline.shard(0)] == [info.sample_id for info in before]
    status = pipeline.status()
    assert status["queue"] == {"in_flight": 0, "ready": 4, "limit": 4, "came_back": 0, "quarantined": 0}
    # With all of its rollout batch, since they depend on each other.
    assert [actor["rows"] for actor in status["actors"] if actor["name"] == "rollout-0"] == [8]


async def test_a_row_quarantined_before_does_not_keep_its_step_waiting(
    start: Callable[..., Started], tmp_path: Path
) -> None:
    *rest, last = ORDER.batch_of(0)
    (tmp_path / "quarantined.jsonl").write_text(json.dumps({"row": last.row, "step": 0, "cause": "test"}) + "\n")
    pipeline = start("rollout.batch_rows=1")
    await pipeline.begins()
    assert [info.sample_id for info in await pipeline.shard(0)] == rest


async def test_after_a_new_beginning_an_actor_takes_up_the_version_that_it_held_before(
    start: Callable[..., Started],
) -> None:
    """The steps that made the old one are undone."""
    loaded: list[int] = []

    async def load_weights(actor: Actor, weights: WeightVersion) -> float:
        loaded.append(weights.version)
        return await actor._load_weights(weights)

    pipeline = start("sync.max_staleness=1", load_weights=load_weights)
    await pipeline.begins()
    await pipeline.shard(0)
    assert pipeline.progress()["notices"] == []
    await pipeline.begins()
    await pipeline.shard(0)
    assert loaded == [0, 0]
    (told,) = pipeline.progress()["notices"]
    assert told.endswith("start again from step 0 (see learner.checkpoint_minutes)")


@pytest.mark.parametrize("turns", range(12))
async def test_no_engine_wakes_up_beside_interrupted_learners(turns: int, start: Callable[..., Started]) -> None:
    """The interrupt comes so many turns of the event loop after the engines have got the GPU."""
    pipeline = start("rollout.sleep_mode=true")
    await pipeline.begins()
    await asyncio.sleep(0.01)
    await pipeline.pass_turn(Phase.sampling)
    for _ in range(turns):
        await asyncio.sleep(0)
    assert await pipeline.interrupt() == 0
    assert await pipeline.next_batch(0, 0, 1) is None
    await pipeline.pass_turn(Phase.training)
    await asyncio.sleep(0.01)
    assert pipeline.made["rollout-0"].version == -1


async def test_a_learner_that_does_not_come_back_takes_the_place_of_the_advice(start: Callable[..., Started]) -> None:
    pipeline = start("distill.method=sft", "learner.timeout=60")
    await pipeline.begins()
    await pipeline.next_batch(0, 0, 1)
    assert pipeline.states() == {"learner-0": "trains step 0"}
    assert pipeline.status()["advice"] is None
    now = pipeline._metrics.now
    pipeline._metrics.now = lambda: now() + 61
    assert pipeline.status()["advice"].startswith("learner-0 trains step 0 and has not been heard of for ")
    await pipeline.next_batch(1, 0, 1)
    assert pipeline.status()["advice"] is None
    # A method that does not distil is not charged for the weights of its export.
    await pipeline.publishes(1)
    progress = pipeline.progress()
    assert (progress["step"], progress["last"]["object_store_peak"]) == (1, 0)


async def test_a_learner_that_is_its_own_teacher_scores_then_trains_and_its_targets_are_on_record(
    start: Callable[..., Started], tmp_path: Path
) -> None:
    pipeline = start("learner.lora.rank=4", "teacher.place=learner")
    await pipeline.begins()
    infos = await pipeline.shard(0)
    assert pipeline.states()["learner-0"] == "scores step 0"
    pipeline.scored(0, 0, [replace(info, teacher_mass=0.5, target_bytes=12) for info in infos])
    assert pipeline.states()["learner-0"] == "trains step 0"
    await pipeline.publishes(1, checkpoint=0.0, wait=1.0, teacher=2.0, forward_backward=1.0, total=4.0)
    last = pipeline.progress()["last"]
    assert (last["teacher_mass"], last["target_bytes_per_token"], last["seconds"]["teacher"]) == (0.5, 12, 2.0)
    assert list(pipeline.made) == ["rollout-0"]
    spans = [span for span in read_spans(tmp_path / "spans.jsonl") if span.who == "learner"]
    assert [span.what for span in spans] == ["checkpoint", "wait", "score", "forward_backward"]


async def test_a_process_that_was_started_again_says_so_and_sends_the_learners_back_to_their_beginning(
    start: Callable[..., Started],
) -> None:
    pipeline = start()
    with pytest.raises(RaftError, match="are starting again; ask in a minute"):
        pipeline.status()
    with pytest.raises(BeginAnewError):
        await pipeline.hold(1)
    with pytest.raises(BeginAnewError):
        pipeline.scored(0, 0, [])
    assert pipeline.progress()["step"] is None


@pytest.mark.parametrize("staleness", [0, 1])
async def test_learners_begin_anew_where_the_last_actor_with_the_weights_that_were_pushed_dies_and_they_wait_for_it(
    start: Callable[..., Started], staleness: int
) -> None:
    died: list[int] = []

    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        if batch.step == 2 and not died:
            died.append(batch.step)
            raise ActorLost(f"{actor.name} died while generating")
        return await actor._generate(batch)

    # With a GPU, the engine samples ahead even if an earlier test has left a local Ray in this process.
    pipeline = start("sync.backend=nccl", "rollout.num_gpus=1", f"sync.max_staleness={staleness}", generate=generate)
    await pipeline.begins()

    async def train(step: int) -> None:
        assert len(await pipeline.shard(step)) == 4
        await pipeline.pushes(step + 1)

    for step in range(2):
        await train(step)
    if not staleness:
        with pytest.raises(BeginAnewError, match="no rollout actor is left that holds version 2, and none can load it"):
            await train(2)
        await pipeline.begins(2)
    # With a staleness of 1 it died before the learners came to that step: their next push reached its successor.
    for step in range(2, 4):
        await train(step)
    assert died == [2]


async def test_a_start_that_raises_the_same_twice_ends_the_run_and_the_first_is_told_at_once(
    start: Callable[..., Started],
) -> None:
    reason = "rollout-0 failed while starting: ImportError: no vllm"

    async def ready(_: Actor) -> str:
        raise StartFailed(reason)

    pipeline = start("rollout.max_restarts=50", ready=ready)
    await pipeline.begins()
    with pytest.raises(RaftError, match=rf"^{reason} \(its start failed twice in a row, so it is not started again\)$"):
        await pipeline.shard(0)
    assert pipeline.progress()["notices"] == [f"{reason}; it is started again"]


async def test_a_step_that_has_lost_all_its_rows_ends_the_run_at_once(start: Callable[..., Started]) -> None:
    async def generate(actor: Actor, batch: RolloutBatch) -> Any:
        raise ActorLost(f"{actor.name} died while generating")

    # Nothing else happens that would wake a learner.
    pipeline = start("rollout.max_restarts=50", "learner.timeout=1e6", generate=generate)
    await pipeline.begins()
    message = r"engines died on each of its 4 rows; .*; the last time: rollout-0 died while generating"
    with pytest.raises(RaftError, match=message):
        await pipeline.shard(0)
    assert "engines died" in pipeline.progress()["error"]


async def test_scaling_to_a_number_that_the_run_cannot_have_is_refused(start: Callable[..., Started]) -> None:
    pipeline = start("sync.backend=ipc", "learner.num_gpus=0.5", "rollout.num_gpus=0.25")
    await pipeline.begins()
    with pytest.raises(RaftError, match=r"sync\.backend=ipc at most 2 fit on the learners' GPUs"):
        await pipeline.scale(3)
    with pytest.raises(RaftError, match="at least one rollout actor must stay"):
        await pipeline.scale(0)


@pytest.mark.parametrize("asked", [1, 3])
async def test_a_pipeline_that_starts_again_has_the_rollout_actors_that_were_asked_for(
    asked: int, start: Callable[..., Started], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("actors.distill.slots.free_slots", lambda *_: (4, 0))
    (tmp_path / "cluster.json").write_text("{}")
    first, second = (start("rollout.actors=2", "rollout.max_actors=4") for _ in range(2))
    await first.begins()
    await first.scale(asked)
    await first.finish("finished")
    await second.begins()
    assert len(await second.shard(0)) == 4
    assert (len(second._rollouts), second._elastic.fixed) == (asked, True)


async def test_actors_that_are_too_many_leave_also_while_another_waits_for_room(
    start: Callable[..., Started], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("actors.distill.slots.free_slots", lambda *_: (0, 0))
    pipeline = start("rollout.actors=2", "rollout.max_actors=4")
    await pipeline.begins()
    seen = []
    for step, change in enumerate((1, 1, -1)):
        monkeypatch.setattr(pipeline._elastic, "target", lambda have, _, overlap, change=change: have + change)
        await pipeline.shard(step)
        await pipeline.publishes(step + 1)
        seen.append(pipeline._rollouts.wanted)
    assert seen == [3, 3, 1]
