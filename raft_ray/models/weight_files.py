"""Maps a model's parameters to the safetensors files in its folder.

Only file headers are read, except for tensors that the transformers model does not hold.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from raft_ray.errors import ModelError
from raft_ray.models.architectures import BESIDE_TEXT, LAYER, TIED_AS_TEXT, TIED_HEADS, TRANSPOSED_EXPERTS
from raft_ray.storage.json_files import read_json

if TYPE_CHECKING:
    import torch
    from torch import Tensor

WHOLE = "model.safetensors"
INDEX = "model.safetensors.index.json"


def weight_files(folder: str | Path) -> dict[str, str]:
    """The path of each parameter's file. Raises `ModelError` where a folder has no readable safetensors weights."""
    from safetensors import SafetensorError, safe_open

    root = Path(folder)
    index, files = root / INDEX, sorted(root.glob("*.safetensors"))
    if index.is_file():
        fix = "save the whole model anew with save_pretrained"
        names = read_json(index, fix, raises=ModelError).get("weight_map")
        if not isinstance(names, dict) or not all(file == Path(str(file)).name for file in names.values()):
            raise ModelError(f"{index}: its weight_map does not name a file of that folder for each tensor; {fix}")
        if other := min((file for file in names.values() if not file.endswith(".safetensors")), default=None):
            raise ModelError(f"{index}: names {other}, which transformers would open as a pickle; {fix}")
        absent = sorted({file for file in names.values() if not (root / file).is_file()})
        if absent:
            raise ModelError(f"{folder}: {absent[0]}, which {index.name} names, is missing")
        if (root / WHOLE).is_file() and WHOLE not in names.values():
            raise ModelError(
                f"{folder}: transformers reads {WHOLE}, and vLLM the files that {index.name} names; remove those that "
                "are not meant"
            )
        return {name: str(root / file) for name, file in names.items()}
    if not files:
        raise ModelError(f"{folder}: no *.safetensors weights there")
    if len(files) > 1:
        raise ModelError(
            f"{folder}: of its {len(files)} *.safetensors files transformers reads {WHOLE} alone, and vLLM all, since "
            f"there is no {INDEX}; remove those that are not meant, or save the whole model anew with save_pretrained"
        )
    try:
        with safe_open(files[0], framework="pt") as weights:
            return dict.fromkeys(weights.keys(), str(files[0]))
    except (OSError, SafetensorError) as error:
        raise ModelError(f"{files[0]}: not a readable safetensors file ({error})") from error


def stored_dtype(folder: str | Path) -> torch.dtype | None:
    """Returns the one dtype of all matrices in a folder's safetensors files, or None if there is no such dtype."""
    import torch
    from safetensors import safe_open

    names = set()
    for file in set(weight_files(folder).values()) if any(Path(folder).glob("*.safetensors")) else ():
        with safe_open(file, framework="pt") as weights:
            tensors = map(weights.get_slice, weights.keys())
            names |= {tensor.get_dtype() for tensor in tensors if len(tensor.get_shape()) > 1}
    dtypes = {"BF16": torch.bfloat16, "F16": torch.float16, "F32": torch.float32}
    return dtypes.get(names.pop()) if len(names) == 1 else None


def passed_over(folder: str, model: Any) -> dict[str, Tensor]:
    """Returns the checkpoint tensors that transformers ignores when loading `model`, but that other programs need.

    Examples are a vision tower next to the text model, and multi-token prediction layers.
    """
    from transformers.modeling_utils import load_state_dict

    root, patterns = Path(folder), [*(model._keys_to_ignore_on_load_unexpected or ()), r"rotary_emb\.inv_freq"]
    ignored = re.compile("|".join(patterns)).search
    whole = any(root.glob("*.safetensors"))
    files: Iterable[Any] = dict.fromkeys(weight_files(folder).values()) if whole else root.glob("pytorch_model*.bin")
    found: dict[str, Tensor] = {}
    for state in map(load_state_dict, files):
        found |= {name: state[name].clone() for name in filter(ignored, state)}
    return found


def stored_tensor(folder: str, model: Any, name: str) -> Tensor:
    """Reads a tensor from the checkpoint in `folder`, for a `model` that was loaded without its values.

    `name` is the model's name for it, which may differ from the stored one. Pickled checkpoints cannot be read one
    tensor at a time, so for them the model's own tensor is returned.
    """
    from safetensors import safe_open
    from transformers.core_model_loading import revert_weight_conversion

    own: Tensor = model.get_parameter_or_buffer(name)
    files = weight_files(folder) if any(Path(folder).glob("*.safetensors")) else {}
    for stored in (name, *revert_weight_conversion(model, {name: own})):
        if stored in files:
            with safe_open(files[stored], framework="pt") as weights:
                return weights.get_tensor(stored)
    return own


def in_checkpoints(config: Any, tensors: Iterable[tuple[str, Tensor]]) -> Iterator[tuple[str, Tensor]]:
    """Yields a model's tensors renamed and split into the checkpoint layout of its architecture.

    For example, Mixtral's `mlp` is stored as `block_sparse_moe`, with separate tensors per expert.

    Args:
        config: the config of the text model. Only its tensors may be converted.
    """
    from transformers.conversion_mapping import get_checkpoint_conversion_mapping
    from transformers.core_model_loading import PrefixChange, revert_weight_conversion

    known = map(get_checkpoint_conversion_mapping, (*(config.architectures or ()), config.model_type))
    # Skip prefix changes, which apply to only some checkpoints.
    changes = [each for each in next(filter(None, known), []) if not isinstance(each, PrefixChange)]
    model: Any = SimpleNamespace(_weight_conversions=changes, config=config)
    for name, tensor in tensors:
        if _is_transposed(config, name):
            tensor = tensor.mT.contiguous()
        yield from revert_weight_conversion(model, {name: tensor}).items() if changes else [(name, tensor)]


def as_stored(folder: str, config: Any, tensors: dict[str, Tensor]) -> dict[str, Tensor]:
    """Undoes the transposition of expert weights that transformers applied when loading `folder`.

    Args:
        config: the config of the text model.
        tensors: the tensors to save. The dict is updated and returned.
    """
    from safetensors import safe_open

    turned = [name for name in tensors if _is_transposed(config, name)]
    files = weight_files(folder) if turned else {}
    for name in turned:
        with safe_open(files[name], framework="pt") as weights:
            if weights.get_slice(name).get_shape() != list(tensors[name].shape):
                tensors[name] = tensors[name].mT.contiguous()
    return tensors


def _is_transposed(config: Any, name: str) -> bool:
    return config.model_type in TRANSPOSED_EXPERTS and ".experts." in name


def stored_config(folder: str | Path) -> dict[str, Any]:
    """A folder's config.json as it stands; empty without one. Raises `ModelError`."""
    config = Path(folder, "config.json")
    return read_json(config, raises=ModelError) if config.is_file() else {}


def stores_head(folder: str | Path) -> bool | None:
    """Returns whether a folder's weights include an output head, or None if the weights are missing or pickled."""
    with suppress(ModelError):
        return any(re.search(TIED_HEADS, name) for name in weight_files(folder))
    return None


def settle_tie(config: Any, folder: str) -> Any:
    """Corrects `tie_word_embeddings` in a multimodal model's config in place, and returns `config`.

    For the architectures in `TIED_AS_TEXT`, the output head stays tied to the embeddings only if the text config ties
    it too, or if the weights in `folder` have no separate head.
    """
    if config.model_type in TIED_AS_TEXT and stores_head(folder) is not False:
        config.tie_word_embeddings = config.tie_word_embeddings and config.text_config.tie_word_embeddings
    return config


def finish_weights(folder: Path) -> None:
    """Flushes a new folder's weight files to disk and gives them the folder's read and write permissions.

    safetensors creates owner-only files. It also ignores errors on close, which is when NFS reports an exceeded quota,
    leaving a full-length file of zeros. Raises `OSError`.
    """
    for file in folder.glob("*.safetensors"):
        with file.open("rb") as written:
            try:
                os.fsync(written)
            except OSError as error:
                # These mean that fsync is unsupported.
                if error.errno not in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP):
                    raise
        with suppress(OSError):  # Some file systems have no permissions.
            file.chmod(folder.stat().st_mode & 0o666)


def _ties(settings: dict[str, Any]) -> bool:
    """Returns whether a parsed `config.json` ties the output head to the input embeddings.

    A missing key means the config class's default, since transformers 4 left it out in that case.
    """
    if "tie_word_embeddings" in settings:
        return bool(settings["tie_word_embeddings"])
    if "text_config" in settings:
        return _ties(settings["text_config"])
    from transformers import CONFIG_MAPPING

    kind = settings.get("model_type", "")
    return kind in CONFIG_MAPPING and getattr(CONFIG_MAPPING[kind], "tie_word_embeddings", False)


def ties_head(folder: str | Path) -> bool:
    """Returns whether a folder's output head is tied to its embeddings, even if a copy of it is stored."""
    settings = stored_config(folder)
    as_text = settings.get("model_type") in TIED_AS_TEXT and stores_head(folder)
    return _ties(settings) and (not as_text or _ties(settings.get("text_config", {})))


def unused_tensors(folder: str | Path, names: Iterable[str]) -> set[str]:
    """Returns the tensor `names` that a text forward pass does not use.

    These are vision towers, stored rotary frequencies, and the multi-token prediction layer of GLM and DeepSeek.
    """
    depth = stored_config(folder).get("num_hidden_layers")
    return {
        name
        for name in names
        if re.search(rf"{BESIDE_TEXT}|rotary_emb\.inv_freq", name)
        or (depth and (layer := re.search(LAYER, name)) and int(layer[1]) >= depth)
    }


def matched_files(base_folder: str | Path, tuned_folder: str | Path) -> tuple[dict[str, str], dict[str, str]]:
    """Returns the parameter-to-file maps of a base and a tuned model, with identical keys.

    If the base ties its head, the head is omitted: it is not a separate parameter and may or may not be saved.
    `unused_tensors` that only one model has are omitted too.

    Raises:
        ModelError: if any other parameter names differ.
    """
    base, tuned = weight_files(base_folder), weight_files(tuned_folder)
    if ties_head(base_folder):
        for files in (base, tuned):
            for name in [name for name in files if re.search(TIED_HEADS, name)]:
                del files[name]
    for name in unused_tensors(base_folder, base.keys() ^ tuned.keys()):
        del (base if name in base else tuned)[name]
    if base.keys() != tuned.keys():
        odd = sorted(base.keys() ^ tuned.keys())
        raise ModelError(
            f"{tuned_folder}: its parameters are not those of {base_folder}; {len(odd)} differ, such as {odd[0]}"
        )
    return base, tuned
