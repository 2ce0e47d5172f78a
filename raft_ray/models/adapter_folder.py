"""Reads and validates the settings and tensors in a peft adapter folder.

Features that `raft_ray.models.adapters` is not known to compute correctly are rejected, naming the file and field. peft
itself only warns about mismatched tensors and ignores unknown fields. Torch and peft are imported lazily.
"""

from __future__ import annotations

import json
import re
from collections.abc import Container
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raft_ray.errors import ModelError, first_line
from raft_ray.models.load_checks import tensor_faults
from raft_ray.storage.files import home
from raft_ray.storage.json_files import read_json
from raft_ray.system.hub import COMMIT

if TYPE_CHECKING:
    from torch import Tensor

SETTINGS, TENSORS, PICKLED = "adapter_config.json", "adapter_model.safetensors", "adapter_model.bin"

_COMPUTED: dict[str, tuple[type, ...]] = {
    "r": (int,),
    "lora_alpha": (int, float),
    "lora_dropout": (int, float),
    "rank_pattern": (dict,),
    "alpha_pattern": (dict,),
    "use_rslora": (bool,),
    "use_dora": (bool,),
    "layers_to_transform": (int, list),
    **dict.fromkeys(("target_modules", "exclude_modules", "layers_pattern"), (str, list)),
}
"""Fields that peft follows when it puts the adapter into a model, with their types, which it does not check."""
_WITHOUT_EFFECT = {
    *("base_model_name_or_path", "inference_mode", "peft_type", "peft_version", "auto_mapping"),
    *("megatron_core", "qalora_group_size"),
}
"""Fields that do not change what a loaded adapter computes."""
_ALLOWED: dict[str, tuple[Any, ...]] = {
    "task_type": (None, "CAUSAL_LM"),
    "bias": ("none",),
    # Other initialisations also modify the base weights, and the adapter is relative to the modified ones.
    "init_lora_weights": (True, False, "gaussian", "orthogonal"),
    # A commit is allowed too (see `base_name`). Any other branch would differ from the one that is loaded.
    "revision": (None, "main"),
}
BY_PEFT = "peft's merge_and_unload (in float32 and with model.dtype=float32, or a part of it is lost)"
_MERGE = f"merge it into its base with {BY_PEFT}, and name the folder of the whole model"


def is_adapter(path: str | Path) -> bool:
    """Returns whether a folder holds an adapter and no full model weights. The loader rejects folders with both."""
    folder = home(str(path))
    whole = [name for pattern in ("model*.safetensors", "pytorch_model*.bin") for name in folder.glob(pattern)]
    return (folder / SETTINGS).is_file() and not whole


def adapter_folder(path: str | Path) -> Path:
    """Returns the expanded path of an adapter folder. Raises `ModelError` unless it holds only an adapter."""
    folder = home(str(path))
    if not is_adapter(folder):
        what = "no adapter_config.json without whole weights there" if folder.is_dir() else "no such folder"
        raise _refusal(path, f"{what}; name the folder of a peft adapter")
    return folder


def base_name(path: str | Path) -> str | None:
    """The base that an adapter says it was trained on, as `NAME@COMMIT` if it names a commit. Raises `ModelError` for
    settings that cannot be read."""
    values = _object(home(str(path)))
    if not (isinstance(name := values.get("base_model_name_or_path"), str) and name):
        return None
    pinned = f"{name}@{values.get('revision')}"
    return pinned if COMMIT.search(pinned) and not home(name).is_dir() else name


def read_settings(path: str | Path) -> Any:
    """Returns the `peft.LoraConfig` of an adapter folder.

    Raises:
        ModelError: if the folder has no adapter, or a setting would not be applied as peft applies it in training.
    """
    values = _object(adapter_folder(path))
    import peft

    if (kind := values.get("peft_type")) != "LORA":
        raise _refusal(path, f"{SETTINGS}: peft_type={_shown(kind)}: only LORA is loaded; {_MERGE}")
    defaults = peft.LoraConfig().to_dict()
    for name, value in values.items():
        if name in _ALLOWED:
            fits = any(value is each or (isinstance(each, str) and value == each) for each in _ALLOWED[name])
            fits |= name == "revision" and bool(COMMIT.match(f"@{value}"))
        elif name in _COMPUTED:
            fits = isinstance(value, _COMPUTED[name]) or (value is None and not defaults[name])
        else:
            # An empty list, or a field of another version of peft that is off.
            fits = name in _WITHOUT_EFFECT or not value or value == defaults.get(name)
        if not fits:
            raise _refusal(path, f"{SETTINGS}: {name}={_shown(value)}: is not loaded; {_MERGE}")
    try:
        known = {
            name: value
            for name, value in values.items()
            if name in defaults and name not in _WITHOUT_EFFECT and value is not None
        }
        known["task_type"] = "CAUSAL_LM"
        return peft.LoraConfig(**known)
    except (TypeError, ValueError) as error:
        raise _refusal(path, f"{SETTINGS}: {first_line(error)}; save it anew with save_pretrained") from error


def read_tensors(path: str | Path, wanted: dict[str, Tensor], *, allow_pickle: bool) -> dict[str, Tensor]:
    """Loads the adapter's tensors, keyed by name without peft's `base_model.model.` prefix.

    Args:
        wanted: the tensors expected from applying the adapter's settings to the model.

    Raises:
        ModelError: if the tensors cannot be loaded, are not finite, or differ from `wanted` in name or shape.
    """
    from peft import load_peft_weights

    folder = home(str(path))
    file = next((name for name in (TENSORS, PICKLED) if (folder / name).is_file()), None)
    if file is None:
        raise _refusal(path, f"there is no {TENSORS}; save the adapter anew with save_pretrained")
    if file == PICKLED and not allow_pickle:
        raise _refusal(
            path,
            f"{PICKLED}: pickled weights can run code when opened; save the adapter anew with save_pretrained, or set "
            "model.allow_pickle=true if you trust them",
        )
    try:
        state = load_peft_weights(str(folder), device="cpu")
        named = {_known_as(name.removeprefix("base_model.model."), wanted): tensor for name, tensor in state.items()}
        finite = all(bool(tensor.isfinite().all()) for tensor in named.values())
    # safetensors and torch may raise any exception for a damaged or foreign file.
    except Exception as error:
        raise _refusal(path, f"{file}: cannot be read ({first_line(error)}); save the adapter anew") from error
    if not finite:
        raise _refusal(path, f"{file}: has weights that are not finite; train the adapter again")
    if faults := tensor_faults(
        missing=wanted.keys() - named.keys(),
        unknown=named.keys() - wanted.keys(),
        reshaped=[name for name in wanted.keys() & named.keys() if wanted[name].shape != named[name].shape],
    ):
        raise _refusal(
            path,
            f"{TENSORS}: does not fit the base by {SETTINGS}: {'; '.join(faults)}; name the base that it was trained "
            "on as model.path",
        )
    return named


def _known_as(name: str, wanted: Container[str]) -> str:
    """Maps a saved tensor name to its name in `wanted`.

    The text model's prefix varies between transformers versions, model classes and remote code.
    """
    rest = re.sub(r"^(language_model\.model|model\.language_model|model|backbone)\.", "", name)
    return next((each for each in (name, f"model.language_model.{rest}", f"model.{rest}") if each in wanted), name)


def _object(folder: Path) -> dict[str, Any]:
    fix = "save the adapter anew with save_pretrained"
    return read_json(folder / SETTINGS, fix, key="model.adapter", raises=ModelError)


def _shown(value: Any) -> str:
    text = json.dumps(value)
    return text if len(text) < 80 else f"{text[:76]} ..."


def _refusal(path: str | Path, what: str) -> ModelError:
    return ModelError(f"model.adapter={path}: {what}")
