"""Frozen weights that stay in half precision while the model computes in float32."""

import pytest
import torch

from raft_ray.config import Dtype, ModelConfig
from raft_ray.models import half_storage, load_model

FLOAT32 = ModelConfig(dtype=Dtype.float32)


@pytest.mark.parametrize("shape", [(5, 24), (2, 3, 24)])
def test_blocks_give_the_product_and_the_gradient_of_the_whole_weight(shape, monkeypatch):
    monkeypatch.setattr(half_storage, "BLOCK_ELEMENTS", 7 * 24)
    torch.manual_seed(0)
    weight, bias, inputs = torch.randn(30, 24).bfloat16(), torch.randn(30), torch.randn(shape, requires_grad=True)
    ours = half_storage.float32_linear(inputs, weight, bias)
    whole = torch.nn.functional.linear(inputs, weight.float(), bias)

    torch.testing.assert_close(ours, whole)
    torch.testing.assert_close(*(torch.autograd.grad(each.square().mean(), inputs) for each in (ours, whole)))


def test_a_large_frozen_model_keeps_half_weights_and_gives_the_same_logits(half_model, monkeypatch):
    small = load_model(str(half_model), FLOAT32, frozen_on_cpu=True)
    monkeypatch.setattr(half_storage, "LARGE_PARAMETERS", 1)
    large, trained = (load_model(str(half_model), FLOAT32, frozen_on_cpu=frozen) for frozen in (True, False))
    ids = torch.arange(20)[None]

    assert {each.dtype for each in (*small.parameters(), *trained.parameters())} == {torch.float32}
    assert all((each.dtype is torch.bfloat16) == ("_proj" in name) for name, each in large.named_parameters())
    torch.testing.assert_close(large(ids).logits, small(ids).logits, atol=1e-4, rtol=0)
