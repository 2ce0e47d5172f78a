"""What is known of architectures, by the keys of their configs: a new architecture that differs is added here.

What is missing here is refused when a model is loaded or its engine has got the first weights, never computed wrongly.
"""

from __future__ import annotations

from typing import Any

LOGIT_FACTORS = {"logit_scale": 1, "lm_head_multiplier": 1, "output_multiplier": 1, "logits_scaling": -1}
"""What configs call a factor on the logits, and the power of it that multiplies them."""
MULTIPLIED = ("hyperclovax",)
"""Values of `model_type` whose `logits_scaling` multiplies the logits, too."""
SOFT_CAPS = ("final_logit_softcapping", "output_logit_soft_cap", "logits_soft_cap")
"""What configs call a soft cap of the logits."""
LENGTHS = ("max_position_embeddings", "seq_length", "max_seq_len", "max_seq_length", "model_max_length")
"""What configs call the longest sequence that a model reads; of several the least counts, as for vLLM."""
WINDOWS = ("sliding_window", "attention_chunk_size")
"""What configs call the tokens that some layers attend to at most."""
LENGTH_DEPENDENT = ("longrope", "dynamic")
"""Values of `rope_type` whose factors depend on how long a sequence is."""
READ_ONCE = ("gpt_oss",)
"""Values of `model_type` of which vLLM takes up no later weights."""
TIED_HEADS = r"(?:^|\.)(?:lm_head|embed_out)\.weight$"
"""Names of the parameter that is a copy of the embeddings where a config ties them."""
TIED_AS_TEXT = ("mistral3",)
"""Values of `model_type` whose whole config ties them by default, while checkpoints follow the text config."""
TRANSPOSED_EXPERTS = ("qwen3_vl_moe_text",)
"""Values of a text config's `model_type` whose experts transformers transposes when it loads, and not when it saves."""
TAKEN_WHOLE = ("llama4",)
"""Values of `model_type` whose causal model does not pass over the vision tower of a checkpoint."""
LAYER = r"(?:^|\.)(?:layers|h|blocks|block)\.(\d+)\."
"""Finds a layer's number in a tensor's name."""
BESIDE_TEXT = r"(?:^|\.)(?:(?:vision|audio)_(?:tower|model)|visual|multi_modal_projector|embed_(?:vision|audio)|mtp)\."
"""Names of parameters that no text passes: towers, and layers that guess further tokens."""
JITTER_IN_USE = ("phimoe",)
"""Values of `model_type` whose `router_jitter_noise` is no noise alone: in use, too, it says which experts are near."""
NOT_LINEAR = ("Llama4Router", "PhimoeTopKRouter", "DeepseekV4GroupedLinear")
"""Classes derived from linear layers that return more than a product, or another one: an adapter cannot be added."""
EXPRESSED_BY_MASK = ("sliding_window", "position_ids", "cache_position")
"""Keywords of a layer's attention that PyTorch's may ignore: the mask and the positions that it gets hold what they
say."""
OUTPUT_SWITCHES = ("use_cache", "output_attentions", "output_router_logits")
"""Keywords that say what else to return."""
_SAID_ONLY = ("dtype", "_version", "_token_id", "use_cache")
"""Ends of keys that do not change what a model computes."""


def computes_alike(one: Any, other: Any) -> bool:
    """Whether models of two configs (as dictionaries) would compute the same with the same weights. What one of them
    leaves out does not count: configs of other versions spell some keys twice."""
    if not (isinstance(one, dict) and isinstance(other, dict)):
        return bool(one == other)
    common = [key for key in one.keys() & other.keys() if not str(key).startswith("_")]
    return all(computes_alike(one[key], other[key]) for key in common if not str(key).endswith(_SAID_ONLY))


def longest_sequence(text: Any) -> int | None:
    """Tokens that a model reads by its text config; none where that does not say it."""
    return min((int(length) for key in LENGTHS if (length := getattr(text, key, None))), default=None)


def attention_window(text: Any) -> int | None:
    """The fewest tokens that a layer of a text config attends to; none where each attends to all."""
    if set(getattr(text, "layer_types", None) or ()) == {"full_attention"}:
        return None
    windows = (getattr(text, key, None) for key in WINDOWS)
    return min((window for window in windows if isinstance(window, int) and window > 0), default=None)


def stray_window(text: Any) -> int | None:
    """The `sliding_window` in the text config of an architecture that has none, such as a Mistral made a Llama. vLLM
    heeds it and transformers' forward pass does not, so they agree only up to that many tokens."""
    window, kind = getattr(text, "sliding_window", None), type(text)
    if not window or getattr(text, "layer_types", None) or not kind.__module__.startswith("transformers."):
        return None
    return None if hasattr(kind, "sliding_window") or "sliding_window" in kind.attribute_map else attention_window(text)


def auto_class(config: Any) -> Any:
    """By which of transformers' classes the model of a config is made: of some that also see, such as Mistral Small
    3.1, it knows no causal model."""
    from transformers import AutoModelForCausalLM, AutoModelForImageTextToText

    known, seeing = (
        type(config) in auto._model_mapping for auto in (AutoModelForCausalLM, AutoModelForImageTextToText)
    )
    whole = config.model_type in TAKEN_WHOLE or (seeing and not known)
    return AutoModelForImageTextToText if whole else AutoModelForCausalLM


def trained_part(config: Any) -> Any:
    """The config of what transformers trains of a model: of some that also see, such as Qwen3.5, the text part alone,
    as a model by itself; of others the whole."""
    text = config.get_text_config()
    trained: Any = auto_class(config)._model_mapping.get(type(config), None)
    if text is config or getattr(trained, "config_class", None) is not type(text):
        return config
    text.architectures = [trained.__name__]
    return text
