"""Tiny random models of the architectures that people train, in folders as they have them.

    folder = write_model("gemma2", tmp_path)    config, weights, generation config, tokenizer and chat template

Windows, rotary lengths and experts are so small that a row of a hundred tokens meets them. Norms and biases differ from
their initial values, so that a lost one shows.
"""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
import transformers as hf
from safetensors.torch import save_file

from raft_ray.models.architectures import auto_class

from .tokenizers import GENERATION, SIZE, TOKENIZERS

_SHAPE: dict[str, Any] = {
    "vocab_size": SIZE,
    "hidden_size": 64,
    "intermediate_size": 128,
    "num_hidden_layers": 2,
    "num_attention_heads": 2,
    "num_key_value_heads": 1,
    "max_position_embeddings": 512,
    "initializer_range": 0.2,
}
_HEADS = _SHAPE | {"head_dim": 32}
_VISION: dict[str, Any] = {
    "hidden_size": 32,
    "intermediate_size": 32,
    "num_hidden_layers": 1,
    "num_attention_heads": 2,
    "image_size": 28,
}
_LONGROPE = {
    "rope_type": "longrope",
    "rope_theta": 10000.0,
    "partial_rotary_factor": 0.75,
    "original_max_position_embeddings": 64,
    "short_factor": [1.0 + 0.02 * i for i in range(12)],
    "long_factor": [1.0 + 1.5 * i for i in range(12)],
}

CONFIGS: dict[str, Callable[[], Any]] = {
    "plain": lambda: hf.LlamaConfig(**_HEADS, tie_word_embeddings=True, attention_dropout=0.1),
    "llama32": lambda: hf.LlamaConfig(
        **_HEADS,
        tie_word_embeddings=True,
        bos_token_id=0,
        eos_token_id=[1, 5, 4],
        rope_parameters={
            "rope_type": "llama3",
            "rope_theta": 500000.0,
            "factor": 32.0,
            "low_freq_factor": 1.0,
            "high_freq_factor": 4.0,
            "original_max_position_embeddings": 128,
        },
    ),
    "smollm3": lambda: hf.SmolLM3Config(**_SHAPE | {"num_hidden_layers": 4}, pad_token_id=0, tie_word_embeddings=True),
    "phi4mini": lambda: hf.Phi3Config(
        **_SHAPE,
        tie_word_embeddings=True,
        bos_token_id=0,
        eos_token_id=0,
        pad_token_id=0,
        sliding_window=262144,
        original_max_position_embeddings=64,
        rope_parameters=_LONGROPE,
    ),
    "qwen25": lambda: hf.Qwen2Config(**_SHAPE | {"vocab_size": 576}, tie_word_embeddings=True, eos_token_id=2),
    "qwen3": lambda: hf.Qwen3Config(**_HEADS | {"vocab_size": 576}, tie_word_embeddings=True, eos_token_id=2),
    "qwen3moe": lambda: hf.Qwen3MoeConfig(
        **_HEADS | {"vocab_size": 576},
        num_experts=4,
        num_experts_per_tok=2,
        moe_intermediate_size=64,
        norm_topk_prob=True,
        eos_token_id=2,
    ),
    "gemma2": lambda: hf.Gemma2Config(
        **_HEADS, query_pre_attn_scalar=32, sliding_window=16, attn_logit_softcapping=5.0, final_logit_softcapping=8.0
    ),
    "gemma3": lambda: hf.Gemma3TextConfig(
        **_HEADS | {"num_hidden_layers": 4}, query_pre_attn_scalar=32, sliding_window=32, sliding_window_pattern=2
    ),
    "mistral": lambda: hf.MistralConfig(**_HEADS, sliding_window=32, bos_token_id=1, eos_token_id=2),
    "olmo2": lambda: hf.Olmo2Config(**_SHAPE, pad_token_id=1, bos_token_id=0, eos_token_id=0),
    "gptoss": lambda: hf.GptOssConfig(
        **_HEADS,
        num_local_experts=4,
        num_experts_per_tok=2,
        sliding_window=16,
        layer_types=["sliding_attention", "full_attention"],
        eos_token_id=2,
        pad_token_id=1,
        rope_parameters={
            "rope_type": "yarn",
            "rope_theta": 150000.0,
            "factor": 4.0,
            "beta_fast": 32.0,
            "beta_slow": 1.0,
            "truncate": False,
            "original_max_position_embeddings": 128,
        },
    ),
    # Beside those of the matrix, for what they do to logits, positions and checkpoints.
    "granite": lambda: hf.GraniteConfig(
        **_SHAPE, logits_scaling=4.0, embedding_multiplier=2.0, residual_multiplier=0.5, attention_multiplier=0.2
    ),
    "phi": lambda: hf.PhiConfig(**_SHAPE, partial_rotary_factor=0.5),
    "bloom": lambda: hf.BloomConfig(vocab_size=SIZE, hidden_size=64, n_layer=2, n_head=2, initializer_range=0.2),
    "glm4moe": lambda: hf.Glm4MoeConfig(
        **_HEADS,
        n_routed_experts=4,
        num_experts_per_tok=2,
        moe_intermediate_size=64,
        first_k_dense_replace=1,
        n_shared_experts=1,
    ),
    # Its routers' biases are float32 parameters that nothing trains.
    "ernie": lambda: hf.Ernie4_5_MoeConfig(
        **_SHAPE, moe_num_experts=4, moe_k=2, moe_intermediate_size=48, moe_num_shared_experts=1
    ),
    # Its routers have biases and sigmoids, but no groups.
    "minimax": lambda: hf.MiniMaxM2Config(
        **_HEADS | {"intermediate_size": 48},
        num_local_experts=4,
        num_experts_per_tok=2,
        scoring_func="sigmoid",
        use_routing_bias=True,
        rotary_dim=32,
        bos_token_id=1,
        eos_token_id=2,
    ),
    # Its checkpoints, and so vLLM, have other names for layers and experts than transformers.
    "mixtral": lambda: hf.MixtralConfig(
        **_SHAPE | {"intermediate_size": 48}, num_local_experts=4, num_experts_per_tok=2, eos_token_id=2
    ),
    "granitehybrid": lambda: hf.GraniteMoeHybridConfig(
        **_SHAPE,
        layer_types=["mamba", "attention"],
        mamba_n_heads=4,
        mamba_d_head=32,
        mamba_d_state=8,
        mamba_chunk_size=8,
        shared_intermediate_size=48,
        num_local_experts=0,
        logits_scaling=4.0,
        position_embedding_type="nope",
    ),
    "qwen3next": lambda: hf.Qwen3NextConfig(
        **_HEADS,
        layer_types=["linear_attention", "full_attention"],
        linear_num_key_heads=2,
        linear_num_value_heads=2,
        linear_key_head_dim=16,
        linear_value_head_dim=16,
        num_experts=4,
        num_experts_per_tok=2,
        moe_intermediate_size=48,
        shared_expert_intermediate_size=48,
    ),
    "llama4": lambda: hf.Llama4TextConfig(
        **_HEADS,
        intermediate_size_mlp=96,
        num_local_experts=4,
        no_rope_layers=[1, 0],
        attention_chunk_size=16,
        pad_token_id=0,
    ),
    "gemma3vision": lambda: hf.Gemma3Config(
        text_config=CONFIGS["gemma3"]().to_dict(),
        vision_config=_VISION,
        mm_tokens_per_image=4,
    ),
    # transformers has no causal model for it.
    "mistral3": lambda: hf.Mistral3Config(
        text_config=hf.MistralConfig(**_HEADS, sliding_window=None, bos_token_id=1, eos_token_id=2).to_dict(),
        vision_config=_VISION | {"patch_size": 14, "head_dim": 16},
        tie_word_embeddings=False,
    ),
}
"""Name -> config; those of `TOKENIZERS` have the tokenizer of that name, the others the plain one."""

SYNCED: dict[str, Callable[[], Any]] = {
    "mellum": lambda: hf.MellumConfig(**_HEADS, num_local_experts=4, num_experts_per_tok=2, moe_intermediate_size=48),
    "cohere2": lambda: hf.Cohere2Config(**_SHAPE, sliding_window=4, logit_scale=1.0, eos_token_id=2),
    "llama4scaled": lambda: hf.Llama4TextConfig(
        **_HEADS,
        intermediate_size_mlp=96,
        interleave_moe_layer_step=3,
        no_rope_layers=[0, 0],
        floor_scale=8,
        pad_token_id=0,
    ),
    "qwen1m": lambda: hf.Qwen2Config(**_SHAPE, dual_chunk_attention_config={"chunk_size": 256, "local_size": 32}),
    "glm4": lambda: hf.Glm4Config(**_HEADS, pad_token_id=0, eos_token_id=2),
    "minicpm3": lambda: hf.MiniCPM3Config(**_SHAPE | {"num_key_value_heads": 2}, kv_lora_rank=32, q_lora_rank=32),
}
"""Those that weight sync alone is tested with."""

PLANNED: dict[str, Callable[[], Any]] = {
    # The width of its heads differs by layer.
    "gemma4": lambda: hf.Gemma4TextConfig(
        **_HEADS,
        global_head_dim=64,
        layer_types=["sliding_attention", "full_attention"],
        sliding_window=32,
        vocab_size_per_layer_input=SIZE,
        hidden_size_per_layer_input=16,
    ),
    "qwen35": lambda: hf.Qwen3_5TextConfig(
        **_HEADS,
        layer_types=["linear_attention", "full_attention"],
        linear_num_key_heads=2,
        linear_num_value_heads=2,
        linear_key_head_dim=16,
        linear_value_head_dim=16,
    ),
}
"""Those that the preset `auto` alone is tested with."""

BEYOND = ("granitehybrid", "qwen3next", "llama4", "gemma3vision", "mistral3")
"""Those that learners alone are tested with."""
_UNSHARED = {"gemma2", "gemma3", "mistral", "gptoss", "bloom", *BEYOND} - {"mistral3"}
SHARING = {name: name not in _UNSHARED for name in CONFIGS}
"""Whether a row of some hundred tokens may share its prompt: windows, distances and states stand against it."""


def make_model(name: str, seed: int = 0) -> Any:
    """A float32 model of `CONFIGS[name]` in evaluation mode, which attends by its own code."""
    torch.manual_seed(seed + sum(map(ord, name)))
    config = (CONFIGS | SYNCED | PLANNED)[name]()
    config.dtype = "float32"
    model = auto_class(config).from_config(config, attn_implementation="eager")
    return change(model.float().eval(), 0.1)


def change(model: Any, size: float) -> Any:
    """Move all weights, and the persistent buffers that are no counters, by random steps; returns the model."""
    from raft_ray.models.adapters import persistent_buffers

    with torch.no_grad():
        for tensor in (*model.parameters(), *(buffer for _, buffer in persistent_buffers(model))):
            tensor.add_(size * torch.randn_like(tensor))
    return model


def write_model(name: str, folder: Path) -> Path:
    """A folder with a whole model, as a user has it."""
    model = make_model(name)
    tokenizer = name if name in TOKENIZERS else "plain"
    model.generation_config = hf.GenerationConfig(**GENERATION[tokenizer])
    model.save_pretrained(folder)
    TOKENIZERS[tokenizer]().save_pretrained(folder)
    if name == "mistral":
        _add_own_format(model, folder)
    return folder


def _add_own_format(model: Any, folder: Path) -> None:
    """What Mistral's repositories have beside the model: itself in a format of their own, here with other numbers."""
    names = dict.fromkeys(model.state_dict(), "model.safetensors")
    (folder / "model.safetensors.index.json").write_text(json.dumps({"metadata": {}, "weight_map": names}))
    save_file({"norm.weight": torch.zeros(4)}, folder / "consolidated.safetensors")
    config = model.config
    params = {
        "dim": config.hidden_size,
        "n_layers": config.num_hidden_layers,
        "head_dim": config.hidden_size // config.num_attention_heads,
        "hidden_dim": config.intermediate_size,
        "n_heads": config.num_attention_heads,
        "n_kv_heads": config.num_key_value_heads,
        "norm_eps": 1e-5,
        "vocab_size": config.vocab_size,
        "rope_theta": 10.0,
    }
    (folder / "params.json").write_text(json.dumps(params))
