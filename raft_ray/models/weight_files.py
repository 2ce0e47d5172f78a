"""Where a model folder keeps its weights: which safetensors file holds which parameter.

Reads headers only, but for tensors that no model of transformers holds.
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
from raft_ray.json_files import read_json
from raft_ray.models.architectures import BESIDE_TEXT, LAYER, TIED_AS_TEXT, TIED_HEADS, TRANSPOSED_EXPERTS

if TYPE_CHECKING:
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


def passed_over(folder: str, model: Any) -> dict[str, Tensor]:
    """The tensors of a folder that transformers leaves out of its `model`, though others read them: a vision tower
    beside the text part, layers that guess further tokens."""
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
    """The values of a tensor of a `model` that was loaded from `folder` without them, whatever its file calls it. Of
    pickled weights, which cannot be read one by one, the model's own tensor."""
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
    """A model's named tensors, one after the other, as checkpoints of its architecture name and cut them: Mixtral's
    `mlp` is `block_sparse_moe` there, and each expert has tensors of its own. `config`: of the text model, whose
    tensors alone may change."""
    from transformers.conversion_mapping import get_checkpoint_conversion_mapping
    from transformers.core_model_loading import PrefixChange, revert_weight_conversion

    known = map(get_checkpoint_conversion_mapping, (*(config.architectures or ()), config.model_type))
    # A prefix that only some checkpoints have is none of the model's.
    changes = [each for each in next(filter(None, known), []) if not isinstance(each, PrefixChange)]
    model: Any = SimpleNamespace(_weight_conversions=changes, config=config)
    for name, tensor in tensors:
        if _is_turned(config, name):
            tensor = tensor.mT.contiguous()
        yield from revert_weight_conversion(model, {name: tensor}).items() if changes else [(name, tensor)]


def as_stored(folder: str, config: Any, tensors: dict[str, Tensor]) -> dict[str, Tensor]:
    """Tensors that transformers would save, with those turned back that it has turned when it read `folder`. `config`:
    of the text model."""
    from safetensors import safe_open

    turned = [name for name in tensors if _is_turned(config, name)]
    files = weight_files(folder) if turned else {}
    for name in turned:
        with safe_open(files[name], framework="pt") as weights:
            if weights.get_slice(name).get_shape() != list(tensors[name].shape):
                tensors[name] = tensors[name].mT.contiguous()
    return tensors


def _is_turned(config: Any, name: str) -> bool:
    return config.model_type in TRANSPOSED_EXPERTS and ".experts." in name


def stored_config(folder: str | Path) -> dict[str, Any]:
    """A folder's config.json as it stands; empty without one. Raises `ModelError`."""
    config = Path(folder, "config.json")
    return read_json(config, raises=ModelError) if config.is_file() else {}


def stores_head(folder: str | Path) -> bool | None:
    """Whether a folder's weights have an output head; none where they are not there, or pickled."""
    with suppress(ModelError):
        return any(re.search(TIED_HEADS, name) for name in weight_files(folder))
    return None


def settle_tie(config: Any, folder: str) -> Any:
    """The config of a folder, changed to say that the head is not tied where its default says otherwise."""
    if config.model_type in TIED_AS_TEXT and stores_head(folder) is not False:
        config.tie_word_embeddings = config.tie_word_embeddings and config.text_config.tie_word_embeddings
    return config


def finish_weights(folder: Path) -> None:
    """Bring a new folder's weights to the disk, and let everybody read them who may read the folder. safetensors writes
    them for their owner alone, and ignores an error on closing, which is when NFS tells of a quota: the file has its
    length, and zeros. Raises `OSError`."""
    for file in folder.glob("*.safetensors"):
        with file.open("rb") as written:
            try:
                os.fsync(written)
            except OSError as error:
                if error.errno not in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP):  # of one that cannot sync
                    raise
        with suppress(OSError):  # of a file system without modes
            file.chmod(folder.stat().st_mode & 0o666)


def _ties(settings: dict[str, Any]) -> bool:
    """Whether a stored config ties its head. transformers 4 left the key out where it had its class's default."""
    if "tie_word_embeddings" in settings:
        return bool(settings["tie_word_embeddings"])
    if "text_config" in settings:
        return _ties(settings["text_config"])
    from transformers import CONFIG_MAPPING

    kind = settings.get("model_type", "")
    return kind in CONFIG_MAPPING and getattr(CONFIG_MAPPING[kind], "tie_word_embeddings", False)


def ties_head(folder: str | Path) -> bool:
    """Whether a folder's output head is its embeddings, whether or not it stores a copy."""
    settings = stored_config(folder)
    as_text = settings.get("model_type") in TIED_AS_TEXT and stores_head(folder)
    return _ties(settings) and (not as_text or _ties(settings.get("text_config", {})))


def unused_tensors(folder: str | Path, names: Iterable[str]) -> set[str]:
    """Those `names` of a folder's tensors that no text passes: a vision tower, stored rotary frequencies, and GLM's and
    DeepSeek's layer that guesses further tokens."""
    depth = stored_config(folder).get("num_hidden_layers")
    return {
        name
        for name in names
        if re.search(rf"{BESIDE_TEXT}|rotary_emb\.inv_freq", name)
        or (depth and (layer := re.search(LAYER, name)) and int(layer[1]) >= depth)
    }


def matched_files(base_folder: str | Path, tuned_folder: str | Path) -> tuple[dict[str, str], dict[str, str]]:
    """The files of two models with the same parameters. Where the base ties its head, that is left out of both: saving
    may or may not write it, and it is no parameter of its own. So are `unused_tensors` that one lacks. Raises
    `ModelError` where other names differ."""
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
