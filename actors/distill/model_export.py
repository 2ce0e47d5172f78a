"""Writing a trained model as a Hugging Face folder that `transformers` and vLLM load, and its adapter beside it.

```
 learner:  write_shards ──> export_shard 0 ──┬──> export_shard 1, 2, ... ──┬──> export_model: the last weight file
                                             └──> export_settings ─────────┘
```

The tasks run on the run folder's node. A model of one weight file needs only `export_model`.
"""

from __future__ import annotations

import json
import shutil
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import ray

from actors.engine.weight_sync import WeightVersion
from actors.runtime.remote import FETCH
from raft_ray import models
from raft_ray.config import ModelConfig
from raft_ray.models import rope
from raft_ray.models.locations import copy_files, other_files, tokenizer_files, tokenizer_folder
from raft_ray.models.shards import name_shards, save_shard
from raft_ray.models.transformers4 import add_old_keys
from raft_ray.models.weight_files import finish_weights
from raft_ray.planning.learner_memory import PACKED_BYTES
from raft_ray.runs.trained import Trained
from raft_ray.storage.files import writing
from raft_ray.system.announce import announce
from raft_ray.system.timeline import timed

if TYPE_CHECKING:
    from torch import Tensor

MAX_WRITERS = 4
"""The most weight files that are written at the same time."""


@timed("has all weight files but the last one written")
def write_shards(
    config: ModelConfig,
    original: str,
    shards: Iterable[WeightVersion],
    folder: str,
    options: Mapping[str, Any],
    finish: Callable[[ray.ObjectRef], object],
    room: int = 0,
) -> tuple[WeightVersion | None, int]:
    """Has tasks write all of `shards` but the last, and the model's other files if there are several shards.

    Args:
        options: Ray's options for the tasks.
        finish: waits for a task within a time limit, and raises its error.
        room: the bytes that the shards may take in the object store. With 0, one task runs at a time.

    Returns:
        The last shard, if there is any, and the number of the others. Both are for `export_model`.
    """
    last, count = None, 0
    running: deque[ray.ObjectRef] = deque()
    settings = []
    for shard in shards:
        if last is not None:
            running.append(export_shard.options(**options).remote(config, original, last, folder, count))
            count += 1
            # The store also holds this shard, and the next one while it is packed. The first task makes the folder.
            writers = 0 if count == 1 else min(MAX_WRITERS, room // max(last.nbytes, shard.nbytes, 1) - 2)
            while running and len(running) > writers:
                finish(running.popleft())
            if count == 1:
                settings.append(export_settings.options(**options).remote(config, original, folder))
                if not room:
                    finish(settings.pop())
        last = shard
    for task in (*running, *settings):
        finish(task)
    return last, count


@ray.remote(max_retries=0)
def export_shard(config: ModelConfig, original: str, weights: WeightVersion, folder: str, index: int) -> None:
    """Writes weight file number `index` of a large trained model into the temporary folder `FOLDER.partial`.

    `export_model` later writes the last file and moves the model to `folder`. Raises `RaftError` if writing fails.
    """
    with writing(folder):
        partial = _partial(folder, index)
        _write_shard(config, original, ray.get(weights.packed, timeout=FETCH), partial, index)
        finish_weights(partial)  # The disk works while the next files are packed.


@ray.remote(max_retries=0)
def export_settings(config: ModelConfig, original: str, folder: str) -> None:
    """Writes a large model's config and tokenizer beside its first weight file. Raises `RaftError` if that fails."""
    with writing(folder):
        _write_settings(config, original, Path(folder + ".partial"))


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
    """Writes a trained model to `folder`, with the original's config, generation config, tokenizer and processors.

    The model keeps the run's stop tokens. An existing `folder` is replaced once the new one is complete.

    Args:
        weights: saved as safetensors in `model.dtype`, with any adapter already merged. If none are packed, `adapter`
            is merged into the original weights.
        trained: the provenance to save with the model.
        adapter: the files from `raft_ray.models.adapters.adapter_files`, written to `adapter_folder_of(folder)`.
        shards_before: the number of files that `write_shards` has already had written.

    Raises:
        RaftError: if the folder cannot be written.
    """
    with writing(folder):
        import torch

        from actors.engine.weights import full_tensors, host_parts

        partial = _partial(folder, shards_before)
        for name, content in (adapter or {}).items():
            adapter_folder_of(partial).mkdir(exist_ok=True)
            (adapter_folder_of(partial) / name).write_bytes(content)
        if weights.packed is None:
            base = models.weights_folder(models.split(original)[0], config)
            learned = models.adapted_model(base, str(adapter_folder_of(partial)), config)
            tensors = full_tensors(learned, 0, dtype=getattr(torch, config.dtype.value))
            for index, shard in enumerate(host_parts(tensors, PACKED_BYTES, whole_layers=True)):
                _write_shard(config, original, shard, partial, index)
        else:
            tensors = (each for part in weights.parts for each in dict(ray.get(part, timeout=FETCH)).items())
            _write_shard(config, original, tensors, partial, shards_before)
        name_shards(partial)
        announce("export", "writing")
        if not shards_before:
            _write_settings(config, original, partial)
        if adapter:
            copy_files(tokenizer_files(partial), adapter_folder_of(partial))
            # Users delete the large folder, and merge again when they need it.
            trained.write(adapter_folder_of(partial))
        finish_weights(partial)
        trained.write(partial)
        move_model(partial, Path(folder))


def _partial(folder: str, shard: int) -> Path:
    """Returns the folder in which the model is written. The first shard removes what an earlier attempt has left."""
    partial = Path(folder + ".partial")
    if shard == 0:
        for part in (partial, adapter_folder_of(partial)):
            shutil.rmtree(part, ignore_errors=True)
        partial.mkdir(parents=True)
    return partial


def _write_shard(
    config: ModelConfig, original: str, tensors: Iterable[tuple[str, Tensor]], partial: Path, index: int
) -> None:
    save_shard(models.checkpoint_tensors(original, config, dict(tensors), with_others=index == 0), partial, index)


def _write_settings(config: ModelConfig, original: str, partial: Path) -> None:
    base = models.weights_folder(models.base_folder(original), config)
    # A multimodal model needs its processors' configs to load, and transformers saves only part of custom code.
    copy_files(other_files(base), partial)
    settle_config(partial, base, config, config.dtype.value)
    write_chat(original, config, partial)


def settle_config(folder: Path, base: str, config: ModelConfig, dtype: str | None = None) -> None:
    """Updates the base's config.json in `folder` with the RoPE settings used in training and, if given, `dtype`.

    Other keys are untouched: transformers would write keys that a model's custom code and version 4 do not read.
    """
    settings = models.load_config(base, config)
    if settings.to_dict() != rope.freeze(settings, config.context).to_dict():  # Rows are computed as in training.
        settings.save_pretrained(folder)
    if dtype:
        said = json.loads((folder / "config.json").read_bytes()) | {"dtype": dtype}
        for part in (each for each in (said, *said.values()) if isinstance(each, dict)):
            part.update(dict.fromkeys(part.keys() & {"dtype", "torch_dtype"}, dtype))
        (folder / "config.json").write_text(json.dumps(said, indent=2) + "\n")


def write_tokenizer(original: str, config: ModelConfig, folder: Path) -> None:
    """Saves the training's tokenizer in `folder`, with a chat template that has its thinking mode and date."""
    models.load_tokenizer(original, config, date=config.date).save_pretrained(folder)
    # transformers does not save SentencePiece's own file, from which llama.cpp takes the scores of the pieces.
    own = tokenizer_folder(original)
    files = tokenizer_files(own if Path(own).is_dir() else models.weights_folder(own, config))
    copy_files((path for path in files if path.suffix == ".model"), folder)


def write_chat(original: str, config: ModelConfig, folder: Path) -> None:
    """Saves the training's tokenizer, thinking mode, date and stop tokens in `folder`, which has its config.json."""
    write_tokenizer(original, config, folder)
    add_old_keys(folder)
    # Edit the JSON directly: transformers would not write back every key that it reads.
    generation = folder / "generation_config.json"
    said = json.loads(generation.read_bytes()) if generation.exists() else {}
    said["eos_token_id"] = models.load_chat(original, config).stop_ids
    generation.write_text(json.dumps(said, indent=2) + "\n")


def adapter_folder_of(model: Path) -> Path:
    """Where the adapter of the model in a folder is: `adapter` beside `model`, `step-3_adapter` beside `step-3`."""
    return model.with_name(f"{model.name}_adapter".removeprefix("model_"))


def move_model(source: Path, target: Path) -> None:
    """Moves a model and its adapter, if any, to `target`, replacing the old ones.

    The old model is removed first and the new one moved last, so a model is always complete and beside its own adapter.
    After a crash, repeating the call completes the move.
    """
    adapter, replaces = adapter_folder_of(source), target.exists()
    _remove(target)
    if replaces or adapter.exists():  # Else the one that is there may be the new one.
        _remove(adapter_folder_of(target))
    if adapter.exists():
        adapter.rename(adapter_folder_of(target))
    source.rename(target)


def _remove(folder: Path) -> None:
    """Deletes a folder, renaming it first so that a half-deleted one is never mistaken for a complete one."""
    trash = folder.with_name(f"{folder.name}.removed")
    shutil.rmtree(trash, ignore_errors=True)
    if folder.is_dir():
        trash.mkdir(exist_ok=True)
        folder.rename(trash / folder.name)
        shutil.rmtree(trash, ignore_errors=True)
