"""A model folder that transformers 5 has written holds what transformers 4 looks for, and is the same to version 5."""

import json
import shutil
from pathlib import Path
from typing import Any

from transformers import (
    AutoConfig,
    AutoTokenizer,
    Gemma3TextConfig,
    GPTNeoXConfig,
    GraniteMoeHybridConfig,
    Olmo3Config,
    PhimoeConfig,
)
from transformers.models.auto.modeling_auto import MODEL_FOR_CAUSAL_LM_MAPPING_NAMES

from raft_ray.models.transformers4 import add_old_keys


def test_the_old_keys_stand_beside_the_new_and_change_nothing_for_version_5(tmp_path: Path, tiny_model: Path) -> None:
    """What `tests/architectures/test_transformers4.py` does not have: scaling for one of two bases, and a dtype."""
    kinds = {
        "full_attention": {"rope_type": "linear", "rope_theta": 1e6, "factor": 8.0},
        "sliding_attention": {"rope_type": "default", "rope_theta": 1e4},
    }
    Gemma3TextConfig(rope_parameters=kinds, dtype="bfloat16").save_pretrained(tmp_path)
    shutil.copy(tiny_model / "tokenizer_config.json", tmp_path)
    before = AutoConfig.from_pretrained(tmp_path)

    add_old_keys(tmp_path)

    written = json.loads((tmp_path / "config.json").read_text())
    old = {"rope_theta": 1e6, "rope_local_base_freq": 1e4, "torch_dtype": "bfloat16"}
    assert {key: written[key] for key in old} == old
    assert written["rope_scaling"] == {"rope_type": "linear", "factor": 8.0}
    assert _holds(AutoConfig.from_pretrained(tmp_path).to_dict(), before.to_dict())


def test_olmo_3_and_gpt_neox_keep_their_rotary_embeddings(tmp_path: Path) -> None:
    yarn = {"rope_type": "yarn", "factor": 8.0, "original_max_position_embeddings": 8192}
    for config, old in (
        (Olmo3Config(rope_theta=5e5, rope_scaling=dict(yarn)), {"rope_theta": 5e5, "rope_scaling": yarn}),
        (GPTNeoXConfig(rotary_pct=1.0, rotary_emb_base=5e4), {"rotary_pct": 1.0, "rotary_emb_base": 5e4}),
    ):
        config.save_pretrained(tmp_path)
        (tmp_path / "tokenizer_config.json").write_text("{}")
        before = AutoConfig.from_pretrained(tmp_path).to_dict()
        add_old_keys(tmp_path)
        written = json.loads((tmp_path / "config.json").read_text())
        assert {key: written[key] for key in old} == old
        assert _holds(AutoConfig.from_pretrained(tmp_path).to_dict(), before)


def test_the_layers_of_granite_hybrids_have_their_old_names(tmp_path: Path, tiny_model: Path) -> None:
    kinds = ["linear_attention", "full_attention"]
    GraniteMoeHybridConfig(num_hidden_layers=2, layer_types=kinds).save_pretrained(tmp_path)
    shutil.copy(tiny_model / "tokenizer_config.json", tmp_path)
    add_old_keys(tmp_path)
    assert json.loads((tmp_path / "config.json").read_text())["layer_types"] == ["mamba", "attention"]
    assert AutoConfig.from_pretrained(tmp_path).layer_types == kinds


def test_the_tokenizer_has_a_class_and_special_tokens_that_version_4_knows(tmp_path: Path, tiny_model: Path) -> None:
    for file in ("config.json", "tokenizer.json", "tokenizer_config.json", "chat_template.jinja"):
        shutil.copy(tiny_model / file, tmp_path)
    before = AutoTokenizer.from_pretrained(tmp_path, extra_special_tokens=["<|im_start|>"])
    before.save_pretrained(tmp_path)
    assert json.loads((tmp_path / "tokenizer_config.json").read_text())["extra_special_tokens"] == ["<|im_start|>"]

    add_old_keys(tmp_path)

    written = json.loads((tmp_path / "tokenizer_config.json").read_text())
    assert written["tokenizer_class"] == "PreTrainedTokenizerFast"
    assert written["additional_special_tokens"] == ["<|im_start|>"]
    assert "extra_special_tokens" not in written
    after = AutoTokenizer.from_pretrained(tmp_path)
    assert after.all_special_tokens == before.all_special_tokens
    assert after.chat_template == before.chat_template
    text = "<|im_start|>user\nfür 7?<|im_end|>"
    assert after(text).input_ids == before(text).input_ids


def test_no_architecture_reads_another_config_with_the_old_keys(tmp_path: Path) -> None:
    """Of all that transformers can make with its defaults; after a training it would be too late to find out."""
    tried = 0
    for kind, name in MODEL_FOR_CAUSAL_LM_MAPPING_NAMES.items():
        try:
            config = AutoConfig.for_model(kind)
            config.save_pretrained(tmp_path)
            before = AutoConfig.from_pretrained(tmp_path).to_dict()
        except Exception:  # What cannot be made, or read back, without them.
            continue
        (tmp_path / "tokenizer_config.json").write_text("{}")
        add_old_keys(tmp_path)
        assert _holds(AutoConfig.from_pretrained(tmp_path).to_dict(), before), name
        tried += 1
    assert tried > 100


def _holds(after: Any, before: Any) -> bool:
    """Whether `after` has all of `before`, beside keys of its own; what an old key is set to is read nowhere."""
    if isinstance(before, dict):
        return all(key in after and _holds(after[key], value) for key, value in before.items() if key != "rope_scaling")
    return bool(after == before)


def test_phi_with_experts_keeps_its_original_length_among_the_factors(tmp_path: Path, tiny_model: Path) -> None:
    factors = {
        f"{kind}_{what}": value
        for kind in ("short", "long")
        for what, value in (("factor", [1.0] * 64), ("mscale", 1.2))
    }
    rope = {"rope_type": "longrope", "rope_theta": 1e4, "original_max_position_embeddings": 64, **factors}
    PhimoeConfig(rope_parameters=rope).save_pretrained(tmp_path)
    shutil.copy(tiny_model / "tokenizer_config.json", tmp_path)
    add_old_keys(tmp_path)
    assert json.loads((tmp_path / "config.json").read_text())["rope_scaling"]["original_max_position_embeddings"] == 64
