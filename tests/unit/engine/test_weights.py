"""An engine serves nothing but a verified version: which updates are refused, and their checksum. No vLLM."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import pytest
import torch
import transformers as hf
from safetensors.torch import load_file
from torch import Tensor

from actors.engine import weight_sync
from actors.engine.vllm_engine import Engine, FairLock
from actors.engine.weight_sync import WeightReceiver, WeightVersion
from actors.engine.weights import Checksum, PackedWeights, full_tensors
from actors.runtime.remote import ActorLost
from raft_ray.config import Dtype, LoraConfig, SyncConfig
from raft_ray.errors import RaftError
from raft_ray.models.probe import LogprobCheck
from raft_ray.models.weight_files import in_checkpoints

PROBE = LogprobCheck([1, 2], [3, 4], [-1.0, -2.0], Dtype.float32)
WEIGHTS = WeightVersion(7, PackedWeights(), checksum=0xABC)
BASE = WeightVersion(0, PackedWeights(), checksum=0xABC)
ADAPTER = WeightVersion(7, PackedWeights(), checksum=0xDEF, base=BASE)


class FakeEngine:
    """Notes what is asked of it; `checksum` and `missing` are what its workers report, `found` its probabilities."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.checksum, self.missing, self.found = 0xABC, list[str](), [-1.0, -2.01]
        self.fails = False
        self.adapter_checksum, self.unused = 0xDEF, list[str]()
        self.llm: Any = self

    def __getattr__(self, name: str) -> Any:
        return lambda *_: self.calls.append(name)

    def collective_rpc(self, method: str) -> list[tuple[int, list[str]]]:
        return [(0xABC, []), (self.checksum, self.missing)]

    def update_weights(self, info: Any) -> None:
        self.calls.append("update_weights")
        if self.fails:
            raise ValueError("no such parameter")

    def swap_adapter(self, packed: Any) -> list[tuple[int, list[str]]]:
        self.calls.append("swap_adapter")
        return [(0xDEF, []), (self.adapter_checksum, self.unused)]

    def logprobs(self, prompt: list[int], response: list[int]) -> list[float]:
        assert (prompt, response) == (PROBE.prompt, PROBE.answer)
        return self.found

    def wake_up(self, tags=("the rest",)):
        self.calls.append(f"wake {tags[0]}")

    _turns = FairLock()
    waking = Engine.waking

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.calls.append("pause")
        yield
        self.calls.append("resume")


@pytest.fixture
def engine(monkeypatch: pytest.MonkeyPatch) -> FakeEngine:
    monkeypatch.setattr(weight_sync, "here", lambda: "node-1")
    monkeypatch.setattr(weight_sync.ray, "get", lambda packed, timeout: packed)
    return FakeEngine()


def receiver(engine: FakeEngine, **sync: Any) -> WeightReceiver:
    return WeightReceiver("rollout-0", engine, SyncConfig(**sync))  # type: ignore[arg-type]


def test_an_engine_without_a_version_serves_nothing_and_one_with_a_verified_version_does(engine: FakeEngine) -> None:
    made = receiver(engine)
    with pytest.raises(RaftError, match="rollout-0 on node-1: asked to generate before it was given a weight version"):
        made.held()
    made.load_weights(replace(WEIGHTS, probe=PROBE))
    assert made.held() == 7
    steps = ["weights_change", "start_weight_update", "update_weights", "finish_weight_update", "weights_changed"]
    assert engine.calls == ["pause", *steps, "resume"]


@pytest.mark.parametrize(
    ("weights", "reported", "message"),
    [
        (WEIGHTS, {"checksum": 0xABD}, r"version 7 \(checksum 00000abd\) arrived, checksum 00000abc was sent"),
        (WEIGHTS, {"missing": ["a.weight"]}, "version 7 lacks weights for a.weight"),
        (WEIGHTS, {"found": [-1.0, -2.1]}, "gives other log-probabilities than the learner, by 0.05 nats"),
        (WEIGHTS, {"found": [-1.0, float("nan")]}, "gives other log-probabilities than the learner, by nan nats"),
        (ADAPTER, {"adapter_checksum": 0xDEE}, r"version 7 \(checksum 00000dee\) arrived, checksum 00000def was sent"),
        (ADAPTER, {"unused": ["a.gate"]}, "vLLM's model has no layer a.gate for the adapter; set sync.adapter=merged"),
        (ADAPTER, {"found": [-1.0, -2.1]}, r"by 0.05 nats .*sync.adapter=merged"),
    ],
)
def test_other_weights_than_the_learners_are_refused_and_nothing_is_held(
    engine: FakeEngine, weights: WeightVersion, reported: dict[str, Any], message: str
) -> None:
    made = receiver(engine)
    made.load_weights(weights)
    vars(engine).update(reported)
    with pytest.raises(RaftError, match=f"rollout-0 on node-1: .*{message}"):
        made.load_weights(replace(weights, probe=PROBE))
    with pytest.raises(ActorLost, match="before it was given a weight version"):
        made.held()


def test_pushed_weights_that_the_engine_computes_otherwise_with_are_refused(engine: FakeEngine) -> None:
    made = receiver(engine)
    made.finish_update(7, 0xABC)
    made.compare(PROBE)
    assert made.held() == 7
    engine.found = [-1.0, -2.1]
    with pytest.raises(RaftError, match="gives other log-probabilities than the learner"):
        made.compare(PROBE)
    assert made.version is None


def test_an_engine_takes_up_the_base_once_and_every_adapter(engine: FakeEngine) -> None:
    made = receiver(engine)
    whole = ["weights_change", "start_weight_update", "update_weights", "finish_weight_update", "weights_changed"]
    made.load_weights(ADAPTER)
    assert made.held() == 7
    assert engine.calls == ["pause", *whole, "swap_adapter", "resume"]
    engine.calls.clear()
    # The learners have begun anew: another object with the same weights.
    again = replace(BASE, packed=None)
    made.load_weights(WeightVersion(8, PackedWeights(), checksum=0xDEF, base=again, probe=PROBE))
    assert made.held() == 8
    assert engine.calls == ["pause", "swap_adapter", "resume"]
    with pytest.raises(RaftError, match="checksum 00000abe was sent"):
        made.load_weights(replace(ADAPTER, base=replace(BASE, checksum=0xABE)))
    # What it holds is nobody's base.
    engine.calls.clear()
    made.load_weights(ADAPTER)
    assert engine.calls == ["pause", *whole, "swap_adapter", "resume"]


def test_without_checksums_the_probe_and_parameters_that_are_left_random_are_still_checked(engine: FakeEngine) -> None:
    made = receiver(engine, checksum=False)
    engine.checksum = 0
    made.load_weights(WEIGHTS)
    assert made.held() == 7
    engine.found = [0.0, 0.0]
    with pytest.raises(RaftError, match="log-probabilities"):
        made.load_weights(replace(WEIGHTS, probe=PROBE))
    engine.missing = ["a.weight"]
    with pytest.raises(RaftError, match=r"lacks weights for a\.weight"):
        made.load_weights(WEIGHTS)


def test_a_push_that_broke_off_leaves_no_version_and_one_that_was_left_open_is_ended_before_the_next(
    engine: FakeEngine,
) -> None:
    made = receiver(engine)
    made.join({})
    made.start_update()
    made.receive({})
    made.finish_update(7, 0xABC)
    assert made.held() == 7
    engine.fails = True
    made.start_update()
    with pytest.raises(ValueError, match="no such parameter"):
        made.receive({})
    with pytest.raises(ActorLost, match="before it was given a weight version"):
        made.held()
    made.start_update()
    engine.calls.clear()
    made.start_update()
    assert engine.calls == ["finish_weight_update", "weights_change", "start_weight_update"]
    engine.calls.clear()
    made.join({})
    assert engine.calls == [
        "finish_weight_update",
        "shutdown_weight_transfer_engine",
        "init_weight_transfer_engine",
    ]


def test_an_engine_that_slept_serves_nothing_before_it_has_taken_up_weights_again(engine: FakeEngine) -> None:
    made = receiver(engine)
    made.load_weights(ADAPTER)
    engine.calls.clear()
    # Learners that begin anew find engines that sleep already.
    made.sleep()
    made.sleep()
    with pytest.raises(RaftError, match="asked to generate before it was given a weight version"):
        made.held()
    made.load_weights(ADAPTER)
    # It has kept what the adapter stands on.
    assert engine.calls == ["sleep", "wake weights", "pause", "swap_adapter", "resume", "wake the rest"]
    assert made.held() == 7


@pytest.mark.parametrize(("adapter", "level"), [(None, 2), (LoraConfig(rank=4), 1)])
def test_an_engine_that_sleeps_keeps_the_weights_that_no_sync_brings_again(
    adapter: LoraConfig | None, level: int
) -> None:
    asked: list[Any] = []
    engine = Engine.__new__(Engine)
    engine._turns, engine._adapter = FairLock(), adapter
    engine._keeps_backups = False
    llm: Any = SimpleNamespace(sleep=lambda level: asked.append(level), wake_up=lambda: asked.append("awake"))
    engine.llm = llm
    engine.sleep()
    engine.wake_up()
    assert asked == [level, "awake"]


Weights = list[tuple[str, Tensor]]


def weights(dtype: torch.dtype = torch.float32) -> Weights:
    torch.manual_seed(0)
    shapes = {"embed": (6, 4), "norm": (4,), "scale": (), "none": (0, 4), "experts": (2, 3, 4)}
    return [(name, torch.randn(shape).to(dtype)) for name, shape in shapes.items()]


def checksum(tensors: Weights) -> int:
    total = Checksum()
    assert [name for name, _ in total.over(tensors)] == [name for name, _ in tensors]
    return total.value()


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float16, torch.float64])
def test_copies_of_the_same_weights_have_the_same_checksum(dtype: torch.dtype) -> None:
    assert checksum(weights(dtype)) == checksum([(name, tensor.clone()) for name, tensor in weights(dtype)])


@pytest.mark.parametrize("shape", [(), (4,), (2, 4), (2, 2, 4)])
def test_ones_are_told_from_a_buffer_that_nothing_was_written_to(shape: tuple[int, ...]) -> None:
    assert checksum([("norm", torch.ones(shape))]) != checksum([("norm", torch.zeros(shape))])


def test_a_transposed_view_counts_as_what_it_shows() -> None:
    tensor = torch.randn(3, 5)
    assert checksum([("a", tensor.t())]) == checksum([("a", tensor.t().contiguous())])


@pytest.mark.parametrize(
    "change",
    {
        "one bit": lambda tensors: tensors[0][1].view(torch.int32)[5, 3].bitwise_xor_(1),
        "two rows swapped": lambda tensors: tensors[0][1].copy_(tensors[0][1][[1, 0, 2, 3, 4, 5]]),
        "columns reversed": lambda tensors: tensors[0][1].copy_(tensors[0][1].flip(-1)),
        "a vector reversed": lambda tensors: tensors[1][1].copy_(tensors[1][1].flip(-1)),
        "another order": lambda tensors: tensors.reverse(),
        "another name": lambda tensors: tensors.insert(1, ("norm2", tensors.pop(1)[1])),
        "another shape": lambda tensors: tensors.insert(0, ("embed", tensors.pop(0)[1].reshape(3, 2, 4))),
        "one missing": lambda tensors: tensors.pop(),
        "another dtype": lambda tensors: tensors.insert(1, ("norm", tensors.pop(1)[1].view(torch.int32))),
    }.items(),
    ids=lambda change: change[0],
)
def test_any_other_weights_have_another_checksum(change: tuple[str, Callable[[Weights], object]]) -> None:
    changed = weights()
    change[1](changed)
    assert checksum(changed) != checksum(weights())


@pytest.mark.parametrize("kind", [hf.MixtralConfig, hf.GraniteMoeConfig, hf.Qwen3MoeConfig, hf.LlamaConfig])
def test_vllm_is_given_tensors_as_checkpoints_have_them(kind: Any, tmp_path: Path) -> None:
    """By transformers' own names, or packed, it does not know all of them, such as Mixtral's."""
    shape = {"vocab_size": 32, "hidden_size": 16, "intermediate_size": 8, "num_hidden_layers": 1}
    model = hf.AutoModelForCausalLM.from_config(kind(**shape, num_attention_heads=2, num_key_value_heads=1))
    model.save_pretrained(tmp_path)
    given, saved = dict(in_checkpoints(model.config, full_tensors(model, 0))), load_file(tmp_path / "model.safetensors")
    assert given.keys() == saved.keys()
    assert all(torch.equal(given[name], saved[name]) for name in saved)


@pytest.mark.parametrize(("reloaded", "wholes"), [(1, [False, False]), (0, [False, True, True])])
def test_all_weights_are_reloaded_if_vllm_drops_a_name_of_a_partial_update(
    engine: FakeEngine, reloaded: int, wholes: list[bool]
) -> None:
    frozen = MagicMock(**{"merged.return_value": [("mlp.down_proj.weight", torch.ones(2))]})
    vars(engine)["collective_rpc"] = lambda method: [reloaded if method == "count_reloaded" else (0, [])]
    made = WeightReceiver("rollout-0", engine, SyncConfig(checksum=False), frozen)  # type: ignore[arg-type]
    for version in range(3):
        made.load_weights(WeightVersion(version, PackedWeights(), base=BASE, frozen_bytes=1))

    assert [call.kwargs["whole"] for call in frozen.merged.call_args_list] == [True, *wholes]
    assert made.held() == 2
