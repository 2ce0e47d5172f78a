"""What a learner publishes for `sync.adapter=hot`: the frozen weights once, and few bytes for each version."""

from typing import Any, get_args

import pytest
import torch
from step_fixture import tiny_model

from actors.engine import weight_sync
from actors.engine.weight_sync import Publisher
from actors.engine.weights import adapter_tensors
from raft_ray.config import Config, LoraConfig, SyncAdapter, conflicts
from raft_ray.config.method import RehearsalConfig
from raft_ray.models.adapters import add_adapter


@pytest.fixture(autouse=True)
def store(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(weight_sync.ray, "put", lambda value: value)


def config(**lora: Any) -> Config:
    made = Config()
    made.learner.lora, made.sync.adapter = LoraConfig(**lora), SyncAdapter.hot
    made.model.dtype = made.model.dtype.bfloat16
    return made


def test_the_base_is_published_once_as_it_was_and_each_version_holds_the_adapter_alone() -> None:
    plain, model = tiny_model(0), tiny_model(0)
    settings = config(rank=16)
    add_adapter(model, settings.learner.lora, seed=0)
    publisher = Publisher(settings.plan, model, 0, hold=lambda version: {})
    first = publisher.offer(0)
    drawn = torch.Generator().manual_seed(1)
    written = {
        name: torch.randn(p.shape, generator=drawn) for name, p in adapter_tensors(model, 0) if ".lora_B." in name
    }
    model.load_state_dict(written, strict=False)
    second = publisher.publish(1)
    assert (first.version, second.version) == (0, 1)
    assert first.base is second.base is not None
    base = dict(second.base.packed)
    assert base.keys() == dict(plain.named_parameters()).keys()
    assert all(torch.equal(base[name], parameter.bfloat16()) for name, parameter in plain.named_parameters())
    before, after = (dict(weights.packed) for weights in (first, second))
    assert before.keys() == after.keys()
    for name, tensor in adapter_tensors(model, 0):
        sent = f"base_model.model.{name}".replace(".default", "")
        assert torch.equal(after[sent], tensor.bfloat16())
        assert torch.equal(before[sent], tensor.bfloat16()) if name not in written else not before[sent].any()
    assert len(after) == 2 * len(written)
    assert first.checksum != second.checksum
    assert first.nbytes == second.nbytes == 2 * sum(tensor.numel() for _, tensor in adapter_tensors(model, 0))
    whole = publisher.pack(1)
    assert whole.base is None
    assert whole.nbytes == second.base.nbytes
    assert not all(torch.equal(tensor, base[name]) for name, tensor in whole.packed)


def test_the_largest_rank_is_vllms() -> None:
    from vllm.config.lora import MaxLoRARanks

    assert max(get_args(MaxLoRARanks)) == conflicts.LARGEST_ADAPTER


def test_methods_without_engines_publish_whole_weights() -> None:
    made = config(rank=4)
    assert made.plan.swaps_adapters
    made.distill.method, made.distill.rehearsal = made.distill.method.sft, RehearsalConfig(rows=0)
    assert not made.plan.swaps_adapters
