"""Makes a model folder written by transformers 5 load correctly in transformers 4 as well.

Version 4 looks for `rope_theta`, `rope_scaling`, `torch_dtype` and a tokenizer class that it has. Without them it takes
defaults in silence: another base of the rotary embeddings, no scaling, float32. Version 5 reads both.
"""

import json
from pathlib import Path
from typing import Any

from raft_ray.models.weight_files import stores_head


def add_old_keys(folder: Path) -> None:
    """Complete `config.json` and `tokenizer_config.json` of a model folder for transformers 4."""
    for name, change in (("config.json", _config), ("tokenizer_config.json", _tokenizer)):
        settings = json.loads((folder / name).read_text(encoding="utf-8"))
        change(settings)
        if isinstance(text := settings.get("text_config"), dict) and (own := stores_head(folder)) is not None:
            # Version 4 reads the flag from the text config, and would otherwise randomise or overwrite the head.
            text["tie_word_embeddings"] = not own
        (folder / name).write_text(json.dumps(settings, indent=2, ensure_ascii=False) + "\n", encoding="utf-8")


def _config(settings: dict[str, Any]) -> None:
    for inner in settings.values():
        if isinstance(inner, dict) and "rope_parameters" in inner:
            _config(inner)
    for new, old in (("dtype", "torch_dtype"), ("num_local_experts", "num_experts")):
        if new in settings:
            settings[old] = settings[new]
    if settings.get("model_type") == "granitemoehybrid" and settings.get("layer_types"):
        old_kinds = {"linear_attention": "mamba", "full_attention": "attention"}
        settings["layer_types"] = [old_kinds.get(kind, kind) for kind in settings["layer_types"]]
    rope = settings.get("rope_parameters")
    if not rope:
        return
    if str(settings.get("model_type", "")).startswith(("gemma3", "olmo3")) and "full_attention" in rope:
        # Sliding-window layers use no RoPE scaling, and in Gemma they have their own base frequency.
        settings["rope_local_base_freq"] = rope["sliding_attention"]["rope_theta"]
        rope = rope["full_attention"]
    if not {"rope_theta", "rope_type"} <= rope.keys():
        # RoPE parameters per layer type: version 4 has no such architecture, and 5 would prefer the old keys.
        return
    elsewhere = ["rope_theta", "partial_rotary_factor"]
    scaling = dict(rope)
    if rope["rope_type"] == "longrope":
        # Phi's `rope_scaling` may only hold the factors, and `type` instead of `rope_type`.
        if settings.get("model_type") != "phimoe":
            elsewhere.append("original_max_position_embeddings")
        scaling = {"type": scaling.pop("rope_type"), **scaling}
    settings |= {key: scaling.pop(key) for key in elsewhere if key in scaling}
    if settings.get("model_type") == "gpt_neox" and "partial_rotary_factor" in rope:
        settings |= {"rotary_emb_base": rope["rope_theta"], "rotary_pct": rope["partial_rotary_factor"]}
    settings["rope_scaling"] = None if scaling == {"rope_type": "default"} else scaling


def _tokenizer(settings: dict[str, Any]) -> None:
    if settings.get("tokenizer_class") == "TokenizersBackend":
        settings["tokenizer_class"] = "PreTrainedTokenizerFast"
    if isinstance(settings.get("extra_special_tokens"), list):
        settings["additional_special_tokens"] = settings.pop("extra_special_tokens")
