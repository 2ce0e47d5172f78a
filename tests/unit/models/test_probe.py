"""What engines are held against."""

import math
from pathlib import Path

import pytest
import torch

from raft_ray.config import Dtype, ModelConfig
from raft_ray.models import load_chat, load_model
from raft_ray.models.probe import LogprobCheck, reference_probe


@pytest.mark.parametrize("dtype", [dtype for dtype in Dtype if dtype is not Dtype.auto])
@pytest.mark.parametrize("wrong", [-3.0, math.nan, -math.inf])
def test_only_rounding_passes_on_either_side(dtype: Dtype, wrong: float) -> None:
    assert LogprobCheck([1], [2, 3], [-1.0, -2.0], dtype).difference([-1.01, -1.99]) is None
    assert LogprobCheck([1], [2, 3], [-1.0, -2.0], dtype).difference([-1.0, wrong])
    assert LogprobCheck([1], [2, 3], [-1.0, wrong], dtype).difference([-1.0, -2.0])


@pytest.mark.parametrize("context", [16, 512])
def test_the_reference_is_the_models_own_forward_and_leaves_room_for_a_token(tiny_model: Path, context: int) -> None:
    config = ModelConfig(dtype=Dtype.float32, context=context)
    probe = reference_probe(str(tiny_model), config, load_chat(str(tiny_model), config), context)
    ids, labels = [*probe.prompt, *probe.answer], [-100] * len(probe.prompt) + probe.answer
    loss = load_model(str(tiny_model), config)(input_ids=torch.tensor([ids]), labels=torch.tensor([labels])).loss
    assert len(ids) < context
    assert -sum(probe.logprobs) / len(probe.answer) == pytest.approx(loss.item(), abs=1e-5)


def test_the_cpu_computes_the_reference_if_the_gpu_has_no_room(
    tiny_model: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def full(num_gpus: float) -> list[torch.device]:
        if num_gpus:
            raise torch.OutOfMemoryError
        return [torch.device("cpu")]

    monkeypatch.setattr("raft_ray.models.devices.role_devices", full)
    config = ModelConfig(dtype=Dtype.float32)
    arguments = str(tiny_model), config, load_chat(str(tiny_model), config), 64

    assert reference_probe(*arguments, num_gpus=1) == reference_probe(*arguments)
    assert caplog.text.count("the CPU computes it") == 1
