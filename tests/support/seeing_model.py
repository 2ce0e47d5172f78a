"""A model that also sees, as the hub has them: transformers trains its text part alone."""

from pathlib import Path

import torch
import transformers as hf
from safetensors.torch import load_file, save_file


def save_seeing_model(folder: Path, tiny_model: Path) -> Path:
    """Write a Qwen3.5 of two layers with a vision tower, a layer that guesses further tokens, and the tokenizer of the
    tiny model."""
    text = {
        "vocab_size": 512,
        "hidden_size": 64,
        "intermediate_size": 128,
        "num_hidden_layers": 2,
        "layer_types": ["linear_attention", "full_attention"],
        "num_attention_heads": 2,
        "num_key_value_heads": 1,
        "head_dim": 32,
        "linear_num_key_heads": 2,
        "linear_num_value_heads": 2,
        "linear_key_head_dim": 16,
        "linear_value_head_dim": 16,
        "max_position_embeddings": 512,
        "tie_word_embeddings": True,
    }
    tower = {"depth": 1, "hidden_size": 32, "intermediate_size": 32, "num_heads": 2, "out_hidden_size": 64}
    config = hf.Qwen3_5Config(text_config=text, vision_config=tower, tie_word_embeddings=True)
    torch.manual_seed(0)
    hf.Qwen3_5ForConditionalGeneration(config).save_pretrained(folder)
    weights = folder / "model.safetensors"
    save_file(load_file(weights) | {"mtp.norm.weight": torch.ones(64)}, weights, metadata={"format": "pt"})
    (folder / "preprocessor_config.json").write_text('{"patch_size": 16}')
    hf.AutoTokenizer.from_pretrained(tiny_model).save_pretrained(folder)
    return folder
