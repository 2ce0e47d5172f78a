"""Architecture-specific config keys and special cases. Add the peculiarities of a new architecture here.

An unlisted peculiarity causes an error at model loading or after the first weight sync, never a wrong result.
"""

from typing import Any

LOGIT_FACTORS = {"logit_scale": 1, "lm_head_multiplier": 1, "output_multiplier": 1, "logits_scaling": -1}
"""Maps each config key that scales the logits to its exponent: 1 multiplies, -1 divides."""
MULTIPLIED = ("hyperclovax",)
"""Values of `model_type` whose `logits_scaling` multiplies the logits instead of dividing them."""
SOFT_CAPS = ("final_logit_softcapping", "output_logit_soft_cap", "logits_soft_cap")
"""Config keys for logit soft-capping."""
LENGTHS = ("max_position_embeddings", "seq_length", "max_seq_len", "max_seq_length", "model_max_length")
"""Config keys for the maximum sequence length. If several are set, the smallest applies, as in vLLM."""
WINDOWS = ("sliding_window", "attention_chunk_size")
"""Config keys for the size of a local attention window."""
LENGTH_DEPENDENT = ("longrope", "dynamic")
"""Values of `rope_type` whose factors depend on how long a sequence is."""
READ_ONCE = ("gpt_oss",)
"""Values of `model_type` whose weights vLLM cannot update after the initial load."""
TIED_HEADS = r"(?:^|\.)(?:lm_head|embed_out)\.weight$"
"""Names of the parameter that is a copy of the embeddings where a config ties them."""
TIED_AS_TEXT = ("mistral3",)
"""Values of `model_type` whose top-level config ties the embeddings by default, while checkpoints follow the text
config.
"""
TRANSPOSED_EXPERTS = ("qwen3_vl_moe_text",)
"""Values of a text config's `model_type` whose experts transformers transposes when it loads, and not when it saves."""
LOADED_AS_MULTIMODAL = ("llama4",)
"""Values of `model_type` that are loaded as multimodal models, since their causal LM class does not skip the vision
tower in a checkpoint.
"""
LAYER = r"(?:^|\.)(?:layers|h|blocks|block)\.(\d+)\."
"""Finds a layer's number in a tensor's name."""
BESIDE_TEXT = r"(?:^|\.)(?:(?:vision|audio)_(?:tower|model)|visual|multi_modal_projector|embed_(?:vision|audio)|mtp)\."
"""Matches parameters unused in a text forward pass: vision and audio towers, and multi-token prediction layers."""
JITTER_IN_USE = ("phimoe",)
"""Values of `model_type` whose `router_jitter_noise` is also a threshold for selecting experts at inference."""
NOT_LINEAR = ("Llama4Router", "PhimoeTopKRouter", "DeepseekV4GroupedLinear")
"""Subclasses of linear layers whose output is not a plain matrix product, so they cannot take an adapter."""
EXPRESSED_BY_MASK = ("sliding_window", "position_ids", "cache_position")
"""Attention keyword arguments that PyTorch's attention can ignore, since the mask and positions already encode them."""
OUTPUT_SWITCHES = ("use_cache", "output_attentions", "output_router_logits")
"""Keyword arguments that only request additional outputs."""
_METADATA_SUFFIXES = ("dtype", "_version", "_token_id", "use_cache")
"""Suffixes of config keys that do not affect a model's output."""


def computes_alike(one: Any, other: Any) -> bool:
    """Returns whether two model configs (as dicts) give the same outputs for the same weights.

    Keys missing from either config are ignored, since other versions store some settings under two names.
    """
    if not (isinstance(one, dict) and isinstance(other, dict)):
        return bool(one == other)
    common = [key for key in one.keys() & other.keys() if not str(key).startswith("_")]
    return all(computes_alike(one[key], other[key]) for key in common if not str(key).endswith(_METADATA_SUFFIXES))


def layer_values(text: Any, key: str) -> list[Any]:
    """Returns the values that a text config gives its layers for `key`, without unset ones.

    Some configs list a value per layer. Others, such as Gemma 4's, have a config for each layer.
    """
    layers = text.per_layer_config if key in (getattr(text, "per_layer_attributes", None) or ()) else [text]
    values = (getattr(layer, key, None) for layer in layers)
    return [each for value in values for each in (value if isinstance(value, list | tuple) else [value]) if each]


def longest_sequence(text: Any) -> int | None:
    """Returns the maximum sequence length in a text config, or None if it states none."""
    return min((int(length) for key in LENGTHS if (length := getattr(text, key, None))), default=None)


def attention_window(text: Any) -> int | None:
    """Returns the smallest attention window in a text config, or None if all layers use full attention."""
    if set(getattr(text, "layer_types", None) or ()) == {"full_attention"}:
        return None
    windows = (window for key in WINDOWS for window in layer_values(text, key))
    return min((window for window in windows if isinstance(window, int) and window > 0), default=None)


def has_recurrent_layers(text: Any) -> bool:
    """Returns whether a text config has layers that carry a state from token to token, as those of Mamba do."""
    kinds = getattr(text, "layer_types", None) or getattr(text, "layers_block_type", None) or ()
    return not {"mamba", "linear_attention", "conv", "hybrid"}.isdisjoint(kinds)


def stray_window(text: Any) -> int | None:
    """Returns a `sliding_window` set in the text config of an architecture that does not support it, otherwise None.

    An example is a Mistral converted to a Llama. vLLM applies the window and transformers does not, so they agree only
    up to that many tokens.
    """
    window, kind = getattr(text, "sliding_window", None), type(text)
    if not window or getattr(text, "layer_types", None) or not kind.__module__.startswith("transformers."):
        return None
    return None if hasattr(kind, "sliding_window") or "sliding_window" in kind.attribute_map else attention_window(text)


def auto_class(config: Any) -> Any:
    """Returns the transformers auto class that loads this config's model.

    Some vision-language models, such as Mistral Small 3.1, have no causal LM class.
    """
    from transformers import AutoModelForCausalLM, AutoModelForImageTextToText

    known, seeing = (
        type(config) in auto._model_mapping for auto in (AutoModelForCausalLM, AutoModelForImageTextToText)
    )
    whole = config.model_type in LOADED_AS_MULTIMODAL or (seeing and not known)
    return AutoModelForImageTextToText if whole else AutoModelForCausalLM


def trained_part(config: Any) -> Any:
    """Returns the config of the model that transformers instantiates for training.

    For some vision-language models, such as Qwen3.5, this is the text config alone. Otherwise it is `config` itself.
    """
    text = config.get_text_config()
    trained: Any = auto_class(config)._model_mapping.get(type(config), None)
    if text is config or getattr(trained, "config_class", None) is not type(text):
        return config
    text.architectures = [trained.__name__]
    return text
