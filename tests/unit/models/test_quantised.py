"""Layers whose weights have fewer bits or whose kernels are others, and models that cannot have such."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import torch
import transformers as hf
from architectures.models import CONFIGS, write_model
from architectures.tokenizers import SIZE
from bitsandbytes.nn import Linear8bitLt
from transformers import GPT2Config, GPT2LMHeadModel

from actors.distill import student_engine
from raft_ray import models
from raft_ray.config import settings
from raft_ray.errors import ModelError
from raft_ray.models.load_checks import use_liger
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
    student_engine.load_student(settings.load("smoke", KEYS), folder)
    for base in ("4bit", "8bit"):
        config = settings.load("smoke", [*KEYS, f"learner.lora.base={base}"])
        with pytest.raises(ModelError, match=r"^learner\.lora\.base: Longcat.* reads .*set learner\.lora\.base=full"):
            student_engine.load_student(config, folder)


TESTS = Path(__file__).parents[2]
CODE = """
import sys
import torch
import triton.language as tl
from liger_kernel.ops import rms_norm, swiglu
from step_fixture import rows_and_samples, tiny_model
from raft_ray.config import LoraConfig
from raft_ray.distill.student import Student, make_micro_batches
from raft_ray.models.adapters import add_adapter
from raft_ray.models.load_checks import use_liger

# What the interpreter lacks: functions of a GPU's library, and methods of plain numbers.
class Number(float):
    def to(self, kind):
        return float(self)

sys.modules["liger_kernel.ops.rms_norm"].rsqrt = lambda x: 1 / tl.sqrt(x)
sys.modules["liger_kernel.ops.swiglu"].float = Number

rows, samples = rows_and_samples(2)
(batch,) = make_micro_batches(rows, samples, total=2, tokens=10**6, share_prompt=True)
found = []
for kernels in (False, True):
    model = tiny_model(0)
    add_adapter(model, LoraConfig(rank=2), 0)
    if kernels:
        use_liger(model)
        assert "Liger" in model.model.layers[0].mlp.forward.__func__.__qualname__
        assert "Liger" in model.model.norm.forward.__func__.__qualname__
    losses = Student(model.train(), 1.5)(batch)
    losses[:2].sum().backward()
    found.append([losses.detach(), *(p.grad for p in model.parameters() if p.requires_grad)])
for plain, other in zip(*found, strict=True):
    torch.testing.assert_close(other, plain, rtol=1e-4, atol=1e-5)
"""


def test_losses_and_gradients_are_those_of_the_model_itself() -> None:
    paths = os.pathsep.join([str(TESTS / "support"), str(TESTS.parent), os.environ.get("PYTHONPATH", "")])
    environment = os.environ | {"TRITON_INTERPRET": "1", "PYTHONPATH": paths}
    done = subprocess.run([sys.executable, "-c", CODE], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_an_architecture_without_kernels_is_refused() -> None:
    model = GPT2LMHeadModel(GPT2Config(n_layer=1, n_embd=8, n_head=1, vocab_size=16, n_positions=8))
    with pytest.raises(ModelError, match=r"learner\.liger=true: liger-kernel has no kernels for gpt2"):
        use_liger(model)
