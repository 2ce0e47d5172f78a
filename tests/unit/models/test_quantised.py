"""Layers whose weights have fewer bits or whose kernels are others, and models that cannot have such."""

from pathlib import Path
from typing import Any

import pytest
import torch
import transformers as hf
from architectures.models import CONFIGS, write_model
from architectures.tokenizers import SIZE
from bitsandbytes.nn import Linear8bitLt

from actors.distill import student_engine
from raft_ray import models
from raft_ray.config import settings
from raft_ray.errors import ModelError
from raft_ray.models.quantised import dense, settle_layers

KEYS = ["data.train=x.jsonl", "learner.lora.rank=4", "learner.lora.target_modules=[o_proj]", "model.dtype=float32"]


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_layer_in_8_bits_computes_with_what_engines_are_given_and_rounds_no_input(dtype: torch.dtype) -> None:
    torch.manual_seed(0)
    layer = Linear8bitLt(48, 32, has_fp16_weights=False, threshold=6.0).to("cpu")
    settle_layers(torch.nn.Sequential(layer), dtype)
    assert layer.weight.dtype == torch.int8
    assert dense(layer).dtype == dtype
    layer.bias.data = layer.bias.data.to(dtype)
    inputs = torch.randn(2, 5, 48, dtype=dtype, requires_grad=True)
    same = inputs.detach().clone().requires_grad_()
    for training in (True, False):
        outputs = layer.train(training)(inputs)
        expected = torch.nn.functional.linear(same, dense(layer), layer.bias)
        assert torch.equal(outputs, expected)
        found, known = (
            torch.autograd.grad(each.square().sum(), x)[0] for each, x in ((outputs, inputs), (expected, same))
        )
        assert torch.allclose(found, known, rtol=1e-5, atol=1e-6)


def test_a_model_of_which_nothing_would_be_quantised_is_refused_before_a_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shape: dict[str, Any] = {"vocab_size": SIZE, "hidden_size": 64, "num_hidden_layers": 1, "num_attention_heads": 2}
    monkeypatch.setitem(CONFIGS, "falcon", lambda: hf.FalconConfig(**shape))
    folder = str(write_model("falcon", tmp_path))
    config = settings.load("smoke", [*KEYS, "learner.lora.target_modules=all-linear"])
    models.check_adapter(folder, config)
    config = settings.load("smoke", [*KEYS, "learner.lora.target_modules=all-linear", "learner.lora.base=8bit"])
    with pytest.raises(
        ModelError, match=r"^learner\.lora\.base=8bit: Falcon.* no layers .*set learner\.lora\.base=full"
    ):
        models.check_adapter(folder, config)


def test_a_model_that_would_take_codes_for_weights_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shape: dict[str, Any] = {"vocab_size": SIZE, "hidden_size": 64, "ffn_hidden_size": 64, "num_layers": 1}
    shape |= {"num_attention_heads": 2, "n_routed_experts": 4, "moe_topk": 2, "zero_expert_num": 2}
    shape |= dict.fromkeys(("q_lora_rank", "kv_lora_rank", "qk_nope_head_dim", "qk_rope_head_dim"), 16)
    shape |= dict.fromkeys(("head_dim", "v_head_dim", "expert_ffn_hidden_size"), 16)
    # Its router multiplies by the weight of a linear layer that it never calls.
    monkeypatch.setitem(CONFIGS, "longcat", lambda: hf.LongcatFlashConfig(**shape))
    folder = str(write_model("longcat", tmp_path))
    student_engine.load_student(settings.load("smoke", KEYS).plan, folder)
    for base in ("4bit", "8bit"):
        config = settings.load("smoke", [*KEYS, f"learner.lora.base={base}"])
        with pytest.raises(ModelError, match=r"^learner\.lora\.base: Longcat.* reads .*set learner\.lora\.base=full"):
            student_engine.load_student(config.plan, folder)
