"""Writing a trained model as a Hugging Face folder that `transformers` and vLLM load, and its adapter beside it."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import ray

from actors.engine.weight_sync import WeightVersion
from actors.runtime.remote import FETCH
from raft_ray import models
from raft_ray.announce import announce
from raft_ray.config import ModelConfig
from raft_ray.files import writing
from raft_ray.models import rope
from raft_ray.models.locations import copy_files, copy_own_tokenizer, other_files
from raft_ray.models.shards import name_shards, save_shard
from raft_ray.models.transformers4 import add_old_keys
from raft_ray.models.weight_files import finish_weights
from raft_ray.planning.learner_memory import PACKED_BYTES
from raft_ray.runs.trained import Trained

if TYPE_CHECKING:
    from torch import Tensor


@ray.remote(max_retries=0)
def export_shard(config: ModelConfig, original: str, weights: WeightVersion, folder: str, index: int) -> None:
    """Writes one file of a large model, whose last shard goes to `export_model`. Raises `RaftError`."""
    with writing(folder):
        _write_shard(config, original, ray.get(weights.packed, timeout=FETCH), _partial(folder, index), index)


@ray.remote(max_retries=0)  # Kills for memory would be retried without end; the learners' restarts are counted.
def export_model(
    config: ModelConfig,
    original: str,
    weights: WeightVersion,
    folder: str,
    trained: Trained,
    adapter: Mapping[str, bytes] | None,
    shards_before: int = 0,
) -> None:
    """Write `folder`: the packed `weights` with the original's config, generation config, tokenizer and processors.
    Generation stops on every token on which the run did.

    Weights are safetensors in `model.dtype`, of which `export_shard` has written `shards_before` files. An older
    `folder` is replaced once the new one is complete.

    `trained` says of what it is, in the folder as well. The files of an `adapter`
    (`raft_ray.models.adapters.adapter_files`), which the weights hold merged, go to `adapter_folder(folder)`; where no
    weights were packed, it is merged into the original's.

    Raises `RaftError` where it cannot be written.
    """
    with writing(folder):
        import torch

        from actors.engine.weights import full_tensors, host_parts

        partial = _partial(folder, shards_before)
        for name, content in (adapter or {}).items():
            adapter_beside(partial).mkdir(exist_ok=True)
            (adapter_beside(partial) / name).write_bytes(content)
        if weights.packed is None:
            base = models.weights_folder(models.split(original)[0], config)
            learned = models.adapted_model(base, str(adapter_beside(partial)), config)
            tensors = full_tensors(learned, 0, dtype=getattr(torch, config.dtype.value))
            for index, shard in enumerate(host_parts(tensors, PACKED_BYTES, whole_layers=True)):
                _write_shard(config, original, shard, partial, index)
        else:
            tensors = (each for part in weights.parts for each in dict(ray.get(part, timeout=FETCH)).items())
            _write_shard(config, original, tensors, partial, shards_before)
        name_shards(partial)
        announce("export", "writing")
        base = models.weights_folder(models.base_folder(original), config)
        # Without its processors' configs a model that also sees would not load; code is saved in part by transformers.
        copy_files(other_files(base), partial)
        settle_config(partial, base, config, config.dtype.value)
        write_chat(original, config, partial)
        if adapter:
            copy_own_tokenizer(original, adapter_beside(partial))
            trained.write(adapter_beside(partial))  # Users delete the large folder, and merge again when they need it.
        finish_weights(partial)
        trained.write(partial)
        move_model(partial, Path(folder))


def _partial(folder: str, shard: int) -> Path:
    """Returns the folder in which the model is written. The first shard removes what an earlier attempt has left."""
    partial = Path(folder + ".partial")
    if shard == 0:
        for part in (partial, adapter_beside(partial)):
            shutil.rmtree(part, ignore_errors=True)
        partial.mkdir(parents=True)
    return partial


def _write_shard(
    config: ModelConfig, original: str, tensors: Iterable[tuple[str, Tensor]], partial: Path, index: int
) -> None:
    save_shard(models.checkpoint_tensors(original, config, dict(tensors), with_others=index == 0), partial, index)


def settle_config(folder: Path, base: str, config: ModelConfig, dtype: str | None = None) -> None:
    """Let the copy of a base's config.json in `folder` say how it was trained, and the `dtype` of its weights if that
    is another. All else stays: transformers would write keys that the maker's code and version 4 do not read."""
    settings = models.load_config(base, config)
    if settings.to_dict() != rope.freeze(settings, config.context).to_dict():  # Rows are computed as in training.
        settings.save_pretrained(folder)
    if dtype:
        said = json.loads((folder / "config.json").read_bytes()) | {"dtype": dtype}
        for part in (each for each in (said, *said.values()) if isinstance(each, dict)):
            part.update(dict.fromkeys(part.keys() & {"dtype", "torch_dtype"}, dtype))
        (folder / "config.json").write_text(json.dumps(said, indent=2) + "\n")


def write_chat(original: str, config: ModelConfig, folder: Path) -> None:
    """Let the model in `folder`, whose config.json is there, think and stop as it did in training."""
    models.load_tokenizer(original, config).save_pretrained(folder)
    add_old_keys(folder)
    # What else it says stays as it is: transformers would not write again all that it reads.
    generation = folder / "generation_config.json"
    said = json.loads(generation.read_bytes()) if generation.exists() else {}
    said["eos_token_id"] = models.load_chat(original, config).stop_ids
    generation.write_text(json.dumps(said, indent=2) + "\n")


def adapter_beside(model: Path) -> Path:
    """Where the adapter of the model in a folder is: `adapter` beside `model`, `step-3_adapter` beside `step-3`."""
    return model.with_name(f"{model.name}_adapter".removeprefix("model_"))


def move_model(source: Path, target: Path) -> None:
    """Let a model and its adapter, if it has one, take the place of others. The old model goes first and the new one
    comes last, so that a model is always whole and beside its own adapter. After a death the same call completes it."""
    adapter, replaces = adapter_beside(source), target.exists()
    _remove(target)
    if replaces or adapter.exists():  # Else the one that is there may be the new one.
        _remove(adapter_beside(target))
    if adapter.exists():
        adapter.rename(adapter_beside(target))
    source.rename(target)


def _remove(folder: Path) -> None:
    """By a rename, since half of a folder would pass for all of it."""
    trash = folder.with_name(f"{folder.name}.removed")
    shutil.rmtree(trash, ignore_errors=True)
    if folder.is_dir():
        trash.mkdir(exist_ok=True)
        folder.rename(trash / folder.name)
        shutil.rmtree(trash, ignore_errors=True)
