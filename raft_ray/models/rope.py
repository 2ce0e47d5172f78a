"""Rotary embeddings whose frequencies depend on how long a sequence is (longrope, dynamic NTK).

transformers chooses the factors by the longest row of a batch, vLLM by the longest context of an engine: the same row
gets other logits from each. Here they follow from `model.context` alone, for student, teacher, engines and evaluation:

    context up to the original length     the short factors, for every row (this is also the default context)
    context above it                      longrope: the long factors, for every row; dynamic NTK: refused
"""

from typing import Any

from raft_ray.errors import ModelError
from raft_ray.models.architectures import LENGTH_DEPENDENT


def original_length(text: Any) -> int | None:
    """Returns the length up to which a text config's short RoPE factors apply, or None if length does not matter."""
    lengths = [
        rope.get("original_max_position_embeddings")
        or getattr(text, "original_max_position_embeddings", None)
        or text.max_position_embeddings
        for rope in _parameters(text)
    ]
    return min(map(int, lengths), default=None)


def freeze(config: Any, context: int | None) -> Any:
    """Fixes the RoPE scaling factors in `config` for all sequences of up to `context` tokens, and returns `config`.

    Args:
        context: `model.context`. None means the original length, for which the factors need no change.

    Raises:
        ModelError: if the context would need dynamic NTK scaling.
    """
    text = config.get_text_config()
    scaled = getattr(text, "rope_parameters", None) or {}
    if beta := scaled.get("llama_4_scaling_beta"):
        # Ministral 3 scales queries by position. vLLM reads that from this key and ignores the one of transformers.
        lengths = {"original_max_position_embeddings": scaled["original_max_position_embeddings"]}
        text.llama_4_scaling = {"beta": beta, **lengths}
    original = original_length(text)
    if original is None or context is None or context <= original:
        return config
    for rope in _parameters(text):
        if rope["rope_type"] != "longrope":
            raise ModelError(
                f"model.context={context}: rotary embeddings of type {rope['rope_type']} change with each row's length "
                f"above {original} tokens, which engines and learners do not follow alike; set model.context={original}"
            )
        for what in ("factor", "mscale"):
            if f"long_{what}" in rope:
                rope[f"short_{what}"] = rope[f"long_{what}"]
    return config


def _parameters(text: Any) -> list[dict[str, Any]]:
    """Returns those RoPE parameter dicts of a text model's config whose scaling depends on the sequence length.

    A config has either one dict for all layers or one per layer type.
    """
    rope = getattr(text, "rope_parameters", None) or {}
    kinds = [rope, *(value for value in rope.values() if isinstance(value, dict))]
    return [kind for kind in kinds if kind.get("rope_type") in LENGTH_DEPENDENT]
