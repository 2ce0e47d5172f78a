"""Adds, loads, merges and exports a causal model's LoRA adapter, using peft.

    y = W x + s B A dropout(x)              W [out, in] frozen; A [rank, in] and B [out, rank] trained, B from zeros
    W' = W + s B A                          merged; s = alpha / rank, or alpha / √rank (rsLoRA, arXiv 2312.03732)
    W' = m (W + s B A) / ‖W + s B A‖        DoRA (arXiv 2402.09353), m [out] trained, the norm of each row

peft puts its layers into the model itself, whose class, config, decoder and head stay where everybody finds them.
Without an adapter nothing here imports peft.
"""

from __future__ import annotations

import json
import warnings
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Any

from raft_ray.config import LoraConfig
from raft_ray.errors import ModelError, first_line
from raft_ray.models import adapter_folder
from raft_ray.models.architectures import NOT_LINEAR
from raft_ray.models.rounding import Noise, dither
from raft_ray.system.hub import COMMIT, split_revision

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn

ALL = "all-linear"
FIELDS = {
    "rank": "r",
    "alpha": "lora_alpha",
    "target_modules": "target_modules",
    "rslora": "use_rslora",
    "dora": "use_dora",
}
"""Maps the `learner.lora` keys that define an adapter to their names in peft and vLLM."""
_KEY = "learner.lora.target_modules"
_NAME = "default"
"""What peft calls the one adapter."""
_OF_EXPERTS = {"gate", "gate_proj", "up_proj", "down_proj", "w1", "w2", "w3"}
"""Names that peft takes for parts of the experts wherever a model packs these into one tensor."""
_MLP_OUTPUTS = ("down_proj", "w2", "fc2", "dense_4h_to_h", "mlp.c_proj", "output_linear")
_OF_MAMBA = ("x_proj", "dt_proj", "out_proj")
"""Layers of Mamba whose weights its kernels, which a GPU may have, read without calling them."""


def packs_experts(model: Any) -> bool:
    """Returns whether the model stores all experts of a mixture-of-experts layer in one tensor."""
    return any(parameter.ndim == 3 and ".experts." in name for name, parameter in model.named_parameters())


def adaptable_layers(model: Any, *, for_peft: bool = True) -> set[str]:
    """Names of the linear layers of a model's decoder that an adapter can be added to, and merged into.

    Args:
        for_peft: the adapter is exported, so peft must find the layers again. Beside packed experts, it finds no MLPs.
    """
    from torch import nn

    from raft_ray.models.head import decoder_of

    # Beside the decoder there may be a vision tower.
    fit = {id(module) for module in decoder_of(model).modules()} - {id(model.get_output_embeddings())}
    for mixer in (module for module in model.modules() if hasattr(module, "D")):
        fit -= {id(getattr(mixer, name, None)) for name in _OF_MAMBA}
    linear = {name: module for name, module in model.named_modules() if isinstance(module, nn.Linear)}
    uses = Counter(id(module.weight) for module in linear.values())
    barred: set[str] = _OF_EXPERTS if for_peft and packs_experts(model) else set()
    return {
        name
        for name, module in linear.items()
        if id(module) in fit
        and uses[id(module.weight)] == 1
        and type(module).__name__ not in NOT_LINEAR
        and name.rpartition(".")[2] not in barred
    }


def mlp_outputs(model: Any) -> list[str]:
    """Returns the ends of the names of the MLPs' output layers, such as `down_proj`. Packed experts have none."""
    linear = adaptable_layers(model)
    return [end for end in _MLP_OUTPUTS if any(_ends(name, [end]) for name in linear)]


def mlp_output_layers(model: Any) -> list[str]:
    """Returns the names of the MLPs' output layers in order, with those of shared experts and dense layers."""
    linear = adaptable_layers(model, for_peft=False)
    return [name for name, _ in model.named_modules() if name in linear and is_mlp_output(name)]


def is_mlp_output(layer: str) -> bool:
    """Returns whether `layer` is the name of an MLP's output layer."""
    return _ends(layer, list(_MLP_OUTPUTS))


def target_modules(model: Any, wanted: str | list[str], *, for_peft: bool = True) -> tuple[list[str], list[str]]:
    """Resolves `learner.lora.target_modules` (`wanted`) for a model that has no adapter yet.

    Returns:
        The name suffixes that peft should target, and the modules to exclude because they match a suffix but cannot be
        adapted.

    Raises:
        ModelError: if a name matches no adaptable linear layer.
    """
    linear = adaptable_layers(model, for_peft=for_peft)
    there = sorted({name.rpartition(".")[2] for name in linear})
    if not there:
        raise ModelError(f"{_KEY}={wanted}: {type(model).__name__} has no linear layers; set learner.lora.rank=0")
    names = there if wanted == ALL else [wanted] if isinstance(wanted, str) else wanted
    absent = [name for name in names if not any(_ends(layer, [name]) for layer in linear)]
    if absent or not names:
        what = f"there is no linear layer {absent[0]}" if absent else "names no layer"
        raise ModelError(
            f"{_KEY}={wanted}: {what} in {type(model).__name__}; it has {', '.join(there)} (others, such as the output "
            f"head and packed experts, cannot have an adapter); name some of these, or set {_KEY}={ALL}"
        )
    return names, [name for name, _ in model.named_modules() if name not in linear and _ends(name, names)]


def _ends(name: str, ends: list[str]) -> bool:
    return f".{name}".endswith(tuple(f".{end}" for end in ends))


def add_adapter(model: Any, lora: LoraConfig, seed: int, *, for_peft: bool = True) -> None:
    """Put a new adapter into a model on the CPU and freeze all else; what the model computes stays the same, bit for
    bit in float32. A is drawn from `seed` alone, so that all ranks draw the same. A model without values (on the meta
    device) gets its shapes. Raises `ModelError` for layers that cannot be adapted."""
    import peft

    ends, others = target_modules(model, lora.target_modules, for_peft=for_peft)
    fields = {name: getattr(lora, key) for key, name in FIELDS.items()}
    fields["target_modules"] = ends
    settings = peft.LoraConfig(
        task_type="CAUSAL_LM", lora_dropout=lora.dropout, exclude_modules=others or None, **fields
    )
    with nullcontext() if for_peft else _literal_targets(model):
        _inject(settings, model, seed, f"{_KEY}={lora.target_modules}")
    if not next(model.parameters()).is_meta:
        _check_called(model, adapted_layers(model))


@contextmanager
def _literal_targets(model: Any) -> Iterator[None]:
    """Hides the architecture from peft, which would take any `down_proj` of a mixture of experts for the experts'."""
    kind, model.config.model_type = model.config.model_type, ""
    try:
        yield
    finally:
        del model.config.model_type  # It is usually the class's.
        if model.config.model_type != kind:
            model.config.model_type = kind


def load_adapter(model: Any, folder: str, *, allow_pickle: bool, lora: LoraConfig | None = None) -> None:
    """Loads a peft folder's adapter into its base model, and freezes everything else.

    On the meta device it only checks that the adapter fits.

    Args:
        lora: the settings for training the adapter further, in the model's precision. With None, the adapter keeps the
            precision of its file.

    Raises:
        ModelError: if the adapter does not fit the model, contradicts `lora`, or is rejected by `read_settings` or
            `read_tensors`.
    """
    settings = adapter_folder.read_settings(folder)
    if lora is not None:
        agree(settings, lora, folder)
    from peft import get_peft_model_state_dict, set_peft_model_state_dict

    where = f"model.adapter={folder}: {adapter_folder.SETTINGS}: target_modules"
    _inject(settings, model, 0, where)
    layers = adapted_layers(model)
    wanted = get_peft_model_state_dict(model, adapter_name=_NAME, save_embedding_layers=False)
    tensors = adapter_folder.read_tensors(folder, wanted, allow_pickle=allow_pickle)
    if next(model.parameters()).is_meta:
        return
    if lora is None:
        stored = max((tensor.dtype for tensor in tensors.values()), key=lambda dtype: dtype.itemsize)
        for parameter in (each for layer in layers.values() for each in adapter_parameters(layer)):
            parameter.data = parameter.data.to(stored)
    else:
        _check_called(model, layers)
    set_peft_model_state_dict(model, tensors, adapter_name=_NAME)


def lora_fields(settings: Any) -> str:
    """Formats a `peft.LoraConfig` as `name=value, ...`, limited to the settings that `learner.lora` can set."""
    return ", ".join(f"{name}={_sorted(getattr(settings, name))}" for name in (*FIELDS.values(), "lora_dropout"))


def agree(settings: Any, lora: LoraConfig, folder: str) -> None:
    """Checks that `learner.lora` matches an existing adapter's `peft.LoraConfig`.

    Keys left at their defaults take the adapter's values. Dropout changes no weights, so a nonzero `lora.dropout` is
    copied into `settings`.

    Raises:
        ModelError: on a mismatch, naming both values.
    """
    settings.lora_dropout = lora.dropout or settings.lora_dropout
    default = LoraConfig()
    for key, name in FIELDS.items():
        ours, theirs = _sorted(getattr(lora, key)), _sorted(getattr(settings, name))
        if ours != getattr(default, key) and ours != theirs:
            fix = ", or to 0, which merges the adapter and trains all weights" if key == "rank" else ""
            raise ModelError(
                f"learner.lora.{key}={ours}: model.adapter={folder} has {name}={theirs} ({adapter_folder.SETTINGS}); "
                f"set learner.lora.{key} to that{fix}"
            )


def _sorted(value: Any) -> Any:
    return sorted(value) if isinstance(value, set | list) else value


def _inject(settings: Any, model: Any, seed: int, where: str) -> None:
    """Injects peft's LoRA layers into `model`, initialised from `seed` alone.

    Raises:
        ModelError: if a layer cannot be adapted. The message starts with `where`.
    """
    import peft
    import torch

    fix = f"name other layers, or merge a given adapter with {adapter_folder.BY_PEFT}"
    head = model.get_output_embeddings()
    on_meta = next(model.parameters()).is_meta
    with torch.random.fork_rng(devices=[]), warnings.catch_warnings():
        torch.default_generator.manual_seed(seed)
        warnings.simplefilter("ignore")  # of layers that are refused below
        try:
            peft.inject_adapter_in_model(settings, model, adapter_name=_NAME, low_cpu_mem_usage=on_meta)
        except (ValueError, TypeError, NotImplementedError) as error:
            raise ModelError(f"{where}: {first_line(error)}; {fix}") from error
    # By the end of its name peft finds layers of any kind.
    layers = adapted_layers(model)
    uses = Counter(id(getattr(layer.base_layer, "weight", None)) for layer in layers.values())
    for name, layer in layers.items():
        base = layer.base_layer
        if hasattr(layer, "parameter_name"):  # peft's layer around experts that are packed into one tensor
            raise ModelError(f"{where}: {name} holds experts, which have no adapters here; {fix}")
        if not isinstance(base, torch.nn.Linear) or base is head or uses[id(base.weight)] > 1:
            raise ModelError(f"{where}: {name} cannot have an adapter; name other layers")


def adapted_layers(model: Any) -> dict[str, Any]:
    """Returns the model's peft LoRA layers by module name. The dict is empty if the model has no adapter."""
    if not hasattr(model, "peft_config"):
        return {}
    from peft.tuners.lora import LoraLayer

    return {name: module for name, module in model.named_modules() if isinstance(module, LoraLayer)}


@contextmanager
def adapter_off(model: Any) -> Iterator[None]:
    """Returns a context manager that disables the LoRA adapter, so that the model equals its base bit for bit."""
    layers = adapted_layers(model).values()
    for layer in layers:
        layer.enable_adapters(False)
    try:
        yield
    finally:
        for layer in layers:
            layer.enable_adapters(True)


def base_parameters(model: Any) -> Iterator[tuple[str, nn.Parameter, Any]]:
    """Yields `(name, parameter, layer)` for each base parameter, under the name that it has without an adapter.

    `layer` is peft's LoRA layer if the parameter is an adapted weight, and otherwise None.
    """
    layers = adapted_layers(model)
    adapters = {id(parameter) for layer in layers.values() for parameter in adapter_parameters(layer)}
    for name, parameter in model.named_parameters():
        owner, _, part = name.rpartition(".base_layer.")
        if owner in layers:
            yield f"{owner}.{part}", parameter, layers[owner] if part == "weight" else None
        elif id(parameter) not in adapters:
            yield name, parameter, None


def persistent_buffers(model: nn.Module) -> Iterator[tuple[str, Tensor]]:
    """Those buffers of a model that a checkpoint holds, such as a router's biases; ZeRO leaves them whole."""
    for prefix, module in model.named_modules():
        for name, buffer in module.named_buffers(recurse=False):
            if name not in module._non_persistent_buffers_set:
                yield f"{prefix}.{name}" if prefix else name, buffer


def adapter_parameters(layer: Any) -> list[nn.Parameter]:
    """Returns the trainable parameters of a LoRA layer: A, B and, for DoRA, the magnitude m."""
    base = {id(parameter) for parameter in layer.base_layer.parameters()}
    return [parameter for parameter in layer.parameters() if id(parameter) not in base]


def factors(layer: Any) -> tuple[Tensor, Tensor, float]:
    """Returns B, A and the scaling of a LoRA layer's update. Its parameters must be gathered."""
    down = layer.lora_A[_NAME]
    a = down.matrix() if hasattr(down, "matrix") else down.weight  # A damped A is a product.
    return layer.lora_B[_NAME].weight.detach(), a.detach(), layer.scaling[_NAME]


def with_update(weight: Tensor, b: Tensor, a: Tensor, scaling: float) -> Tensor:
    """Returns `weight + scaling · b a` as a new float32 tensor."""
    return (b.float() @ a.float()).mul_(scaling).add_(weight)


def merged(layer: Any, dtype: torch.dtype) -> Tensor:
    """Returns a LoRA layer's merged weight W' as a new [out, in] tensor. Its parameters must be gathered.

    The weight is computed in float32 and rounded to `dtype` without bias. peft's own merge loses much of a small
    adapter in half precision.
    """
    import torch

    from raft_ray.models.quantised import dense

    whole = with_update(dense(layer.base_layer), *factors(layer))
    if _NAME in layer.lora_magnitude_vector:
        magnitude = layer.lora_magnitude_vector[_NAME].weight.detach()
        # Take the norm in the training dtype, so that it is rounded as it was in training.
        norm = torch.linalg.norm(whole.to(magnitude.dtype), dim=1).float()
        whole *= (magnitude / norm)[:, None]
    return dither(whole, dtype, Noise.merging).to(dtype)


def peft_names(model: Any, tensors: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Renames an adapter's tensors from their names in the model to those in peft's files, which vLLM also reads."""
    from peft import get_peft_model_state_dict

    named = get_peft_model_state_dict(model, dict(tensors), adapter_name=_NAME, save_embedding_layers=False)
    return {f"base_model.model.{name}": tensor for name, tensor in named.items()}


def adapter_files(model: Any, tensors: Mapping[str, Tensor], base: str) -> dict[str, bytes]:
    """Serialises the adapter for peft and vLLM, and returns each file's content by name.

    Args:
        tensors: the adapter's gathered tensors, by their names in the model.
        base: the folder or hub name of the original model.
    """
    from safetensors.torch import save

    state = {name: tensor.detach().cpu().contiguous() for name, tensor in peft_names(model, tensors).items()}
    named, revision = split_revision(base)
    settings = model.peft_config[_NAME].to_dict() | {"base_model_name_or_path": named, "inference_mode": True}
    settings["revision"] = revision if COMMIT.search(base) else None
    settings = {key: sorted(value) if isinstance(value, set) else value for key, value in settings.items()}
    return {
        "adapter_model.safetensors": save(state, metadata={"format": "pt"}),
        "adapter_config.json": (json.dumps(settings, indent=2, sort_keys=True) + "\n").encode(),
    }


def _check_called(model: Any, layers: Mapping[str, Any]) -> None:
    """Raises `ModelError` if the model reads an adapted layer's weight directly, which would bypass the adapter.

    Layers are checked by kind, since a few probe tokens do not reach every expert.
    """
    from raft_ray.models.head import probe

    called: set[int] = set()
    hooks = [layer.register_forward_pre_hook(lambda layer, _: called.add(id(layer))) for layer in layers.values()]
    try:
        probe(model)
    except (AttributeError, RuntimeError, TypeError, ValueError) as error:
        what = f"{type(model).__name__} cannot compute with adapters in all of these layers ({first_line(error)})"
        raise ModelError(f"{_KEY}: {what}; name other layers") from error
    for hook in hooks:
        hook.remove()
    used = {name.rpartition(".")[2] for name, layer in layers.items() if id(layer) in called}
    if left_out := sorted({name.rpartition(".")[2] for name in layers} - used):
        fix = f"[{','.join(sorted(used))}]" if used else ALL
        raise ModelError(
            f"{_KEY}: {type(model).__name__} does not call its layers {', '.join(left_out)}, whose adapters it would "
            f"leave out; set {_KEY}={fix}"
        )
