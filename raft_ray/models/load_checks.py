"""Load-time checks that the model being trained is exactly the one stored in its folder.

Every tensor must come from the checkpoint, training passes must be deterministic, and the attention kernel must support
all options of the layers. `raft_ray.models.head` checks the logits. Gradient checkpointing is enabled here too.
"""

import logging
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, suppress
from copy import deepcopy
from pathlib import Path
from typing import Any

from raft_ray.config import ModelConfig
from raft_ray.errors import ModelError
from raft_ray.models.architectures import EXPRESSED_BY_MASK, JITTER_IN_USE, OUTPUT_SWITCHES
from raft_ray.models.weight_files import INDEX, WHOLE, stored_tensor
from raft_ray.storage.json_files import read_json
from raft_ray.system.hub import split_revision

_SHOWN = 3
_TOKENIZERS = {"tokenizer.json", "tokenizer.model", "tiktoken.model", "vocab.json", "spiece.model"}


def model_error(folder: str, what: str) -> ModelError:
    """The error that says `what` is wrong with the model in `folder`."""
    return ModelError(f"model.path={folder}: {what}")


def check_unquantised(folder: str, settings: dict[str, Any]) -> None:
    """Raises `ModelError` for a quantised checkpoint, of which only norms and embeddings could be trained."""
    for part in (settings, settings.get("text_config") or {}):
        if quantised := part.get("quantization_config") or part.get("compression_config"):
            raise model_error(
                folder,
                f"its weights are quantised ({quantised.get('quant_method', 'unknown')}), and cannot be trained or "
                "measured; name the model with bfloat16 or float32 weights",
            )


def check_folder(name: str, folder: str, config: ModelConfig) -> None:
    """Raises `ModelError` if `folder`, the local folder of model `name`, lacks required files or holds an adapter."""
    root = Path(folder)
    names = {path.name for path in root.glob("*")}
    if name != folder:
        from huggingface_hub import get_cached_repo_tree
        from huggingface_hub.errors import CachedRepoTreeNotFoundError

        with suppress(CachedRepoTreeNotFoundError):  # Include weights that are not downloaded yet.
            tree = get_cached_repo_tree(split_revision(name)[0], revision=root.name)
            names |= {file.path for file in tree if "/" not in file.path}
    kinds = {Path(each).suffix for each in names}
    weights = ".safetensors" in kinds or config.allow_pickle
    if "config.json" in names:
        fix = "save the model anew with save_pretrained"
        own = read_json(root / "config.json", fix, key="model.path", raises=ModelError).get("transformers_weights")
        if own not in (None, WHOLE, INDEX):
            raise model_error(name, f"transformers_weights in config.json names {own}, which vLLM ignores; {fix}")
    for fault, what in (
        (
            # transformers would add it, and vLLM would not.
            "adapter_config.json" in names,
            "it holds an adapter (adapter_config.json), which would be left out; move its files to a folder of their "
            "own and, unless the weights have it already, name that as model.adapter",
        ),
        (
            "config.json" not in names and "config.yaml" in names,
            f"no config.json there; a run's trained model is in its folder {root / 'model'}",
        ),
        ("config.json" not in names, "no config.json there; it is not a Hugging Face model folder"),
        (not names & _TOKENIZERS, "no tokenizer there; save one with tokenizer.save_pretrained"),
        (
            not weights and kinds & {".bin", ".pt"},
            "only pickled weights there, which can run code when opened; convert them to safetensors, or set "
            "model.allow_pickle=true if you trust them",
        ),
        (not weights, "no *.safetensors weights there"),
    ):
        if fault:
            raise model_error(name, what)
    if "generation_config.json" in names:
        fix = "repair it, or remove it to go by config.json"
        read_json(root / "generation_config.json", fix, key="model.path", raises=ModelError)


def check_own_tokenizer(name: str, folder: Path, config: ModelConfig) -> None:
    """Raises `ModelError` if the tokenizer needs remote code (as Moonlight's does) and that is not trusted.

    transformers would otherwise split words by different rules.
    """
    said = folder / "tokenizer_config.json"
    if config.trust_remote_code or (folder / "tokenizer.json").exists() or not said.is_file():
        return
    classes = read_json(said, key="model.path", raises=ModelError).get("auto_map") or {}
    if isinstance(classes, list) or "AutoTokenizer" in classes:
        fix = "add a tokenizer.json to a copy of the folder, or set model.trust_remote_code=true if you trust it"
        raise model_error(name, f"its tokenizer needs custom code; {fix}")


def keeps_spaces(tokenizer: Any) -> bool:
    """Returns whether the space between two words survives encoding and decoding."""
    text = "one two"
    return text in tokenizer.decode(tokenizer.encode(text, add_special_tokens=False))


def tensor_faults(*, missing: Collection[str], unknown: Collection[str], reshaped: Collection[str]) -> list[str]:
    """Describes missing, unexpected and wrongly shaped tensors for an error message, naming a few of each."""
    return [
        f"{len(names)} tensors {what} ({', '.join(sorted(names)[:_SHOWN])}{', ...' * (len(names) > _SHOWN)})"
        for names, what in ((missing, "missing"), (unknown, "not of this model"), (reshaped, "of another shape"))
        if names
    ]


def check_keys(folder: str, found: dict[str, Any]) -> None:
    """Raises `ModelError`, naming the tensors, if the checkpoint does not match the model.

    transformers would initialise missing tensors randomly.

    Args:
        found: the loading info from `from_pretrained`.
    """
    if faults := tensor_faults(
        missing=found["missing_keys"],
        unknown=found["unexpected_keys"],
        reshaped=[name for name, *_ in found["mismatched_keys"]],
    ):
        what = f"its safetensors do not fit its config.json: {'; '.join(faults)}"
        raise model_error(folder, f"{what}; save the whole model with save_pretrained")


def check_ties(folder: str, model: Any) -> None:
    """Raises `ModelError` if two tensors that the config ties differ in the checkpoint.

    transformers would untie them and vLLM would not.
    """
    for name, source in model.get_expanded_tied_weights_keys(all_submodels=True).items():
        one, other = map(model.get_parameter_or_buffer, (name, source))
        if one is not other and one.is_meta:
            one, other = (stored_tensor(folder, model, each) for each in (name, source))
        if one is not other and not (one.is_meta or other.is_meta or one.equal(other)):
            raise model_error(
                folder,
                f"{name} and {source} differ, but config.json ties them (tie_word_embeddings=true); set it to false "
                "there, or remove the one that is not meant",
            )


def exact_routing_biases() -> AbstractContextManager[object]:
    """Returns a context manager in which transformers loads MoE router biases in float32, as vLLM does.

    For some architectures, such as MiniMax, it would round them to the model's dtype and so select different experts.
    """
    from unittest.mock import patch

    import torch
    from transformers import PreTrainedModel

    plan = PreTrainedModel._get_dtype_plan
    exact = dict.fromkeys(("e_score_correction_bias", "expert_bias"), torch.float32)
    return patch.object(PreTrainedModel, "_get_dtype_plan", lambda model, dtype: plan(model, dtype) | exact)


def keep_untrained(model: Any) -> None:
    """Converts parameters that the architecture declares as frozen, such as ERNIE's router biases, into buffers.

    Loading unfreezes them, and as parameters they would get weight decay and be rounded to bfloat16.
    """
    import torch
    from transformers.initialization import meta_device_safe_creation_ops

    with torch.device("meta"), meta_device_safe_creation_ops():
        declared = type(model)(deepcopy(model.config))
    for name in (name for name, parameter in declared.named_parameters() if not parameter.requires_grad):
        owner, _, own = name.rpartition(".")
        module = model.get_submodule(owner)
        module.register_buffer(own, module._parameters.pop(own).detach())


def remove_randomness(text: Any) -> None:
    """Sets all dropout and router jitter values in a text config to 0."""
    kept: set[str] = {"router_jitter_noise"} if text.model_type in JITTER_IN_USE else set()
    for key, value in text.to_dict().items():
        if isinstance(value, float) and value and ("drop" in key or "jitter" in key) and key not in kept:
            setattr(text, key, 0.0)


def check_causal(model: Any) -> None:
    """Raises `ModelError` if tokens attend to later tokens, as in an encoder. Such a model would learn to copy."""
    import torch

    from raft_ray.models.head import last_hidden

    ids = torch.arange(16, device=next(model.parameters()).device)[None]
    with torch.inference_mode():
        one, two = (last_hidden(model, each)[0, :8].float() for each in (ids, ids + 16 * (ids >= 8)))
    # A median: rounding may send a single token to another expert.
    if ((one - two).norm(dim=-1) / one.norm(dim=-1)).median() > torch.finfo(model.dtype).eps ** 0.5:
        raise ModelError(
            f"{type(model).__name__}: its tokens see those that follow (an encoder, or a config that makes it one); "
            "raft-ray trains causal language models"
        )


def check_repeatable(model: Any, dropout: bool = False) -> None:
    """Checks that the model's forward pass is deterministic.

    Raises:
        ModelError: if two passes differ, a pass modifies the weights, or (unless `dropout` is allowed) train and eval
            mode give different results.
    """
    import torch

    from raft_ray.models.head import probe

    training, versions = model.training, [parameter._version for parameter in model.parameters()]
    # Long enough that sparse attention, whose blocks may be random, does not cover every token.
    in_use, again, in_training = (probe(model.train(mode), 256) for mode in (False, False, True))
    model.train(training)
    changed = versions != [parameter._version for parameter in model.parameters()]
    if changed or not torch.allclose(again, in_use, rtol=1e-3, atol=1e-5):
        raise ModelError(
            f"{type(model).__name__}: its passes are random or change its weights, so that neither losses nor targets "
            "would hold; name another model as model.path"
        )
    if not dropout and not torch.allclose(in_training, in_use, rtol=1e-3, atol=1e-5):
        raise ModelError(
            f"{type(model).__name__}: its hidden states differ between train and eval mode, though its config's "
            "dropout is off; set learner.dropout=true to train it so"
        )


def checkpoint_layers(model: Any) -> None:
    """Enables gradient checkpointing. Raises `ModelError` if the model does not support it."""
    if not model.supports_gradient_checkpointing:
        raise ModelError(
            f"learner.gradient_checkpointing=true: {type(model).__name__} does not support it; set "
            "learner.gradient_checkpointing=false"
        )
    model.gradient_checkpointing_enable(gradient_checkpointing_kwargs={"use_reentrant": False})
    # transformers makes the embeddings require gradients, which sends the backward pass through all frozen layers.
    model.disable_input_require_grads()


def attend_by(model: Any, name: str, forward: Callable[..., Any]) -> None:
    """Registers the SDPA-compatible attention function `forward` with transformers as `name`, and makes
    `model` use it.
    """
    from transformers import AttentionInterface
    from transformers.masking_utils import AttentionMaskInterface, sdpa_mask

    AttentionInterface.register(name, forward)
    AttentionMaskInterface.register(name, sdpa_mask)
    model.set_attn_implementation(name)


def settle_attention(model: Any) -> None:
    """Switches the model to eager attention if SDPA would ignore one of its options, such as soft-capping.

    transformers passes the options as keyword arguments, and the SDPA function silently drops unknown ones.
    """
    import inspect

    from transformers.integrations.sdpa_attention import sdpa_attention_forward

    from raft_ray.models.head import probe

    if model.config._attn_implementation != "sdpa":
        return
    known = {*inspect.signature(sdpa_attention_forward).parameters, *EXPRESSED_BY_MASK, *OUTPUT_SWITCHES}
    dropped: set[str] = set()

    def watch(module: Any, *args: Any, **kwargs: Any) -> Any:
        dropped.update(key for key, value in kwargs.items() if value is not None and key not in known)
        return sdpa_attention_forward(module, *args, **kwargs)

    attend_by(model, "raft_ray_probe", watch)
    probe(model)
    model.set_attn_implementation("eager" if dropped else "sdpa")
    if dropped:
        logging.info("using eager attention, since PyTorch's SDPA ignores %s", ", ".join(sorted(dropped)))
