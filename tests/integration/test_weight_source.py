"""The learner's weights as vLLM's trainers read them where no rank holds a part only; ZeRO-3 is in test_weight_push."""

from typing import Any

import pytest
import torch

from raft_ray.config import Config, Dtype, LoraBase, LoraConfig, ModelConfig
from raft_ray.models import TINY, load_model, resolve
from raft_ray.models.adapters import add_adapter


def sent(model: Any, stage: int, dtype: Dtype) -> tuple[dict[str, torch.Tensor], int]:
    """What a pass yields, by vLLM's own check of the two channels against each other, and its checksum."""
    from vllm.distributed.weight_transfer.nccl_engine import NCCLTrainerWeightTransferEngine

    from actors.engine.weight_push import WeightPush

    config = Config()
    config.learner.zero_stage, config.model.dtype = stage, dtype
    source = WeightPush(config.plan, model, 0, hold=lambda version: {})
    found = dict(NCCLTrainerWeightTransferEngine._checked_iter(source, source.metadata()))
    assert sum(source.sizes()) == sum(tensor.nbytes for tensor in found.values())
    return found, source._checksum.value()


@pytest.mark.parametrize("stage", [0, 1, 2])
@pytest.mark.parametrize("dtype", [Dtype.float32, Dtype.bfloat16])
def test_each_pass_yields_the_weights_of_the_moment_as_declared(stage: int, dtype: Dtype) -> None:
    model: Any = load_model(resolve(TINY), ModelConfig(dtype=Dtype.float32))
    sums = set()
    for _ in range(2):
        found, checksum = sent(model, stage, dtype)
        for name, parameter in model.named_parameters():
            assert torch.equal(found[name], parameter.detach().to(getattr(torch, dtype.value)))
        sums.add(checksum)
        with torch.no_grad():
            next(model.parameters()).mul_(2)
    assert len(sums) == 2


@pytest.mark.parametrize("base", LoraBase)
def test_an_adapter_is_declared_and_sent_merged_under_the_models_own_names(base: LoraBase) -> None:
    model: Any = load_model(resolve(TINY), ModelConfig(dtype=Dtype.float32), base=base)
    names = [name for name, _ in model.named_parameters()]
    add_adapter(model, LoraConfig(rank=2, dora=base is LoraBase.full), seed=0)
    assert list(sent(model, 1, Dtype.bfloat16)[0]) == names
