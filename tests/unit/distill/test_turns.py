"""Engines and learners that share GPUs take turns: which work may begin when, who sleeps, and that nothing is lost."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
import torch
from flow_fakes import Actor, Running
from probe_fakes import validation_set
from step_fixture import tiny_model

from actors.distill import learner_turns
from actors.distill.evaluations import ValidationBatch, ValidationRound
from actors.distill.learner_turns import LearnerTurns
from actors.distill.probes import DriftMeter, make_probe
from actors.runtime.remote import ActorLost
from raft_ray.config import Config, settings
from raft_ray.distill.order import Phase
from raft_ray.distill.student import Student
from raft_ray.distill.trajectory import RolloutBatch
from raft_ray.models import TINY, resolve
from raft_ray.models.prompts import EncodedRow, EncodedRows
from raft_ray.planning.live_memory import LiveTensors


def config(*keys: str) -> Config:
    return settings.load("raft", ["data.train=unused.jsonl", "learner.global_batch_size=4", *keys])


class Engine(torch.nn.Module):
    """As DeepSpeed's under ZeRO-3, of which a forward pass alone leaves parameters in flight."""

    def __init__(self, device: str) -> None:
        super().__init__()
        self.device, self.in_flight = torch.device(device), False
        with self.device:
            self.module = Student(tiny_model(0), 1.0)

    def forward(self, *batch: Any, **options: Any) -> Any:
        self.in_flight = True
        return self.module(*batch, **options)

    def empty_partition_cache(self) -> None:
        self.in_flight = False


def test_what_drift_is_measured_against_lies_in_host_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    def moved(tensor: torch.Tensor, *where: Any, **options: Any) -> torch.Tensor:
        return torch.empty(tensor.shape) if tensor.is_meta and where == ("cpu",) else to(tensor, *where, **options)

    to, engine = torch.Tensor.to, Engine("meta")
    monkeypatch.setattr(torch.Tensor, "to", moved)
    with LiveTensors(engine):
        meter = DriftMeter(engine, config().plan, [([1, 2], [3, 4])])
    assert {meter._hidden_nD.device, meter._base.weight.device} == {torch.device("cpu")}


def test_the_best_weights_can_be_gathered_once_their_drift_is_measured() -> None:
    engine = Engine("cpu")
    assert DriftMeter(engine, config().plan, [([1, 2], [3, 4])]).measure().kl == 0
    assert not engine.in_flight


def test_engines_need_not_make_the_logits_of_a_long_prompt_to_be_checked() -> None:
    table = EncodedRows([EncodedRow(0, [1] * 128 + [2] * 100 + [3] * 128, [4, 5], [])])
    probe = make_probe(Engine("cpu"), config("model.context=512").model, resolve(TINY), table)
    assert (probe.prompt, probe.answer, len(probe.logprobs)) == ([1] * 128 + [3] * 128, [4, 5], 2)


class Shared:
    """A flow whose actors note what they do; `awake` are the engines that have the GPU."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *keys: str, **functions: Callable[..., Any]) -> None:
        self.awake = set[str]()
        self.said: list[str] = []
        doing = {"load_weights": self._load, "generate": self._generate, "answer": self._answer, "sleep": self._sleep}
        self.running = Running(config("rollout.sleep_mode=true", *keys), 12, monkeypatch, **doing | functions)
        self.flow = self.running.flow

    async def _load(self, actor: Actor, weights: Any) -> float:
        assert self.flow._phase is not Phase.training
        self.awake.add(actor.name)
        return await actor._load_weights(weights)

    async def _generate(self, actor: Actor, batch: RolloutBatch) -> Any:
        assert actor.name in self.awake
        self.said.append(f"generate {batch.step}")
        return await actor._generate(batch)

    async def _answer(self, actor: Actor, part: ValidationBatch) -> Any:
        assert actor.name in self.awake
        self.said.append(f"answer {part.step}")
        return await actor._answer(part)

    async def _sleep(self, actor: Actor) -> None:
        self.awake.discard(actor.name)


async def test_engines_sleep_from_the_last_sample_of_a_step_to_the_next_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    shared = Shared(monkeypatch, "rollout.actors=2")
    running, flow = shared.running, shared.flow
    await running.settled()
    # Learners load and prove their model first.
    assert not shared.said
    for step in range(3):
        await flow.pass_turn(Phase.sampling)
        infos = await running.shard(step)
        assert {info.version for info in infos} == {step}
        assert shared.awake == {"rollout-0", "rollout-1"}
        await flow.pass_turn(Phase.training)
        assert not shared.awake
        said = list(shared.said)
        await running.train(step)
        await running.settled()
        assert shared.said == said
    assert shared.said == [f"generate {step}" for step in (0, 0, 1, 1, 2, 2)]


async def test_an_evaluation_has_a_turn_of_its_own_after_which_nobody_samples_yet(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shared = Shared(monkeypatch)
    asked = validation_set(64)
    going = shared.flow.evaluation = ValidationRound(0, asked)
    await shared.flow.pass_turn(Phase.evaluating)
    await shared.running.settled()
    assert going.complete
    assert set(shared.said) == {"answer 0"}
    await shared.flow.pass_turn(Phase.training)
    assert not shared.awake
    await shared.flow.pass_turn(Phase.sampling)
    # The weights are those of before, which an engine that slept does not have any more.
    assert len(await shared.running.shard(0)) == 4
    assert shared.said[-1] == "generate 0"


async def test_an_engine_that_dies_in_its_sleep_starts_again_in_the_engines_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def sleep(actor: Actor) -> None:
        if len(shared.running.made) == 1:
            actor.killed = True
            raise ActorLost(f"{actor.name} died")

    async def ready(actor: Actor) -> str:
        if actor.killed:
            raise ActorLost(f"{actor.name} died")
        return "here"

    monkeypatch.setattr("actors.distill.actor_group.PING", 0.0)
    shared = Shared(monkeypatch, sleep=sleep, ready=ready)
    await shared.flow.pass_turn(Phase.sampling)
    await shared.running.shard(0)
    await shared.flow.pass_turn(Phase.training)
    await asyncio.sleep(0.05)
    assert len(shared.running.made) == 1
    await shared.running.train(0)
    await shared.flow.pass_turn(Phase.sampling)
    assert {info.version for info in await shared.running.shard(1)} == {1}
    assert len(shared.running.made) == 2


@pytest.mark.parametrize("optimizer", [torch.optim.AdamW, torch.optim.SGD])
def test_learners_leave_the_device_and_go_on_as_if_they_had_not(
    monkeypatch: pytest.MonkeyPatch, optimizer: Any
) -> None:
    monkeypatch.setattr(torch.distributed, "barrier", lambda: None)
    monkeypatch.setattr(learner_turns, "PIECE", 10)
    passed: list[Phase] = []

    def train(takes_turns: bool) -> torch.Tensor:
        torch.manual_seed(0)
        model = torch.nn.Sequential(torch.nn.Linear(3, 4), torch.nn.BatchNorm1d(4))
        engine: Any = type("Engine", (), {"module": model, "optimizer": optimizer(model.parameters(), lr=0.1)})
        bucket, scales = SimpleNamespace(buffer=torch.arange(4.0)), SimpleNamespace(absmax=torch.ones(3))
        engine.optimizer.ipg_buckets = {torch.float32: bucket}
        part = model[0].weight.ds_tensor = torch.ones(2)
        model[0].weight.quant_state = scales
        turns = LearnerTurns(config(f"rollout.sleep_mode={str(takes_turns).lower()}").plan, 0, passed.append)
        for _ in range(3):
            with turns.of_engines(engine, Phase.sampling):
                held = [*model.parameters(), *model.buffers(), bucket.buffer, part, scales.absmax]
                held += [each.grad for each in model.parameters() if each.grad is not None]
                held += [v for state in engine.optimizer.state.values() for v in state.values() if v is not None]
                assert {tensor.untyped_storage().nbytes() == 0 for tensor in held} == {takes_turns}
            model(torch.randn(5, 3)).square().sum().backward()
            engine.optimizer.step()
        return torch.cat([tensor.flatten().float() for tensor in [*model.state_dict().values(), bucket.buffer]]).clone()

    assert torch.equal(train(True), train(False))
    assert passed == [Phase.training, *[Phase.sampling, Phase.training] * 3]


def test_frozen_weights_are_copied_to_the_host_once(monkeypatch):
    monkeypatch.setattr(torch.distributed, "barrier", lambda: None)
    model = torch.nn.Linear(8, 2)
    weight = model.weight.requires_grad_(False).clone()
    engine = SimpleNamespace(module=model, optimizer=torch.optim.SGD([model.bias]))
    turns = LearnerTurns(config("rollout.sleep_mode=true").plan, 0, lambda _: None)
    copied, empty_like = [], torch.empty_like
    monkeypatch.setattr(torch, "empty_like", lambda piece, **how: copied.append(len(piece)) or empty_like(piece, **how))

    for step in range(3):
        model.bias.data.fill_(step)
        with turns.of_engines(engine, Phase.sampling):
            assert model.weight.untyped_storage().nbytes() == 0
        assert torch.equal(model.weight, weight)
        assert model.bias.tolist() == [step, step]
    assert copied == [64, 8, 8, 8]
