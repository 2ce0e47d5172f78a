"""Liger's kernels replace only layers whose results they reproduce. Triton's interpreter runs them on the CPU."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from step_fixture import tiny_model

from raft_ray.models.fused_layers import try_fusing

TESTS = Path(__file__).parents[2]
CODE = """
import json, sys
import torch
import transformers as hf
import triton.language as tl
from liger_kernel.ops import geglu, rms_norm, swiglu
from step_fixture import rows_and_samples
from raft_ray.config import LoraConfig
from raft_ray.distill.student import Student, make_micro_batches
from raft_ray.models.adapters import add_adapter
from raft_ray.models.fused_layers import fuse_layers
from raft_ray.models.prefix_tree import enable_prefix_trees, tree_depth

# What the interpreter lacks: functions of a GPU's library, and methods of plain numbers.
class Number(float):
    def to(self, kind):
        return float(self)

sys.modules["liger_kernel.ops.rms_norm"].rsqrt = lambda x: 1 / tl.sqrt(x)
sys.modules["liger_kernel.ops.geglu"].tanh = lambda x: 2 / (1 + tl.exp(-2 * x)) - 1
sys.modules["liger_kernel.ops.swiglu"].float = Number

shape = dict(vocab_size=40, hidden_size=16, intermediate_size=32, num_hidden_layers=1, initializer_range=0.3)
shape |= dict(num_attention_heads=2, num_key_value_heads=1, pad_token_id=0, eos_token_id=1, bos_token_id=2)
granite = dict(layer_types=["attention"], num_local_experts=0, shared_intermediate_size=32, mamba_n_heads=2)
configs = {
    "llama": hf.LlamaConfig(**shape),
    "granite": hf.GraniteMoeHybridConfig(**shape, **granite, position_embedding_type="rope"),
    "gemma": hf.GemmaConfig(**shape, head_dim=8),
    "glm": hf.Glm4Config(**shape, head_dim=8),
    "relu": hf.LlamaConfig(**shape, hidden_act="relu"),
    "gpt2": hf.GPT2Config(n_layer=1, n_embd=8, n_head=1, vocab_size=40, resid_pdrop=0, embd_pdrop=0, attn_pdrop=0),
}
scored, fused = rows_and_samples(2), {}
for name, config in configs.items():
    found = []
    for kernels in (False, True):
        torch.manual_seed(0)
        model = hf.AutoModelForCausalLM.from_config(config)
        if name == "llama":
            add_adapter(model, LoraConfig(rank=2), 0)
        assert enable_prefix_trees(model)
        if kernels:
            fused[name] = sorted(fuse_layers(model, torch.device("cpu")))
        (batch,) = make_micro_batches(*scored, total=2, tokens=10**6, share_prompt=True, tree_depth=tree_depth(model))
        losses = Student(model.train(), 1.5)(batch)
        losses[:2].sum().backward()
        found.append([losses.detach(), *(p.grad for p in model.parameters() if p.requires_grad)])
    for plain, other in zip(*found, strict=True):
        torch.testing.assert_close(other, plain, rtol=1e-4, atol=1e-4)
# The classes are untouched, so another model of the process still runs without Triton.
assert "forward" not in vars(hf.AutoModelForCausalLM.from_config(configs["llama"]).model.norm)
assert hf.models.llama.modeling_llama.apply_rotary_pos_emb.__module__.startswith("transformers")
print(json.dumps(fused))
"""


@pytest.fixture(scope="module")
def fused():
    """The fused classes of each model, whose losses and gradients on a prefix tree the script has compared."""
    paths = os.pathsep.join([str(TESTS / "support"), str(TESTS.parent), os.environ.get("PYTHONPATH", "")])
    environment = os.environ | {"TRITON_INTERPRET": "1", "PYTHONPATH": paths}
    done = subprocess.run([sys.executable, "-c", CODE], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1])


@pytest.mark.parametrize(("name", "prefix"), [("llama", "Llama"), ("granite", "GraniteMoeHybrid"), ("gemma", "Gemma")])
def test_norms_mlps_and_rotary_embeddings_are_fused_and_compute_the_same(fused, name, prefix):
    assert fused[name] == [f"{prefix}Attention", f"{prefix}MLP", f"{prefix}RMSNorm"]


def test_a_layer_that_computes_something_else_keeps_its_own_code(fused):
    assert fused["glm"] == ["Glm4MLP", "Glm4RMSNorm"]  # Its rotary embedding pairs neighbouring dimensions.
    assert fused["relu"] == ["LlamaAttention", "LlamaRMSNorm"]
    assert fused["gpt2"] == []


def test_kernels_that_cannot_run_leave_the_model_as_it_is_with_a_notice():
    model, notices = tiny_model(0), []
    try_fusing(model, torch.device("cpu"), notices.append)

    assert len(notices) == 1
    assert not any("forward" in vars(module) for module in model.modules())
