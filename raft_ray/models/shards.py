"""Writes a model's safetensors files one at a time, before their number is known."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from raft_ray.models.weight_files import INDEX, WHOLE

if TYPE_CHECKING:
    from torch import Tensor


def save_shard(tensors: dict[str, Tensor], folder: Path, index: int) -> None:
    """Saves part of a model's weights to `folder` as `shard_INDEX.safetensors`.

    The name is provisional: `name_shards` renames the files once their total number is known.
    """
    from huggingface_hub import save_torch_state_dict

    pattern = f"shard_{index:05d}{{suffix}}.safetensors"
    save_torch_state_dict(tensors, folder, filename_pattern=pattern, max_shard_size=sys.maxsize)


def name_shards(folder: Path) -> None:
    """Gives the files of `save_shard` the names that transformers uses, and writes an index if there are several."""
    from safetensors import safe_open

    files = sorted(folder.glob("shard_*.safetensors"))
    if len(files) == 1:
        files[0].rename(folder / WHOLE)
        return
    weight_map: dict[str, str] = {}
    total_size = 0
    for number, file in enumerate(files, 1):
        named = file.rename(folder / f"model-{number:05d}-of-{len(files):05d}.safetensors")
        with safe_open(named, framework="pt") as shard:
            weight_map |= dict.fromkeys(shard.keys(), named.name)
        with named.open("rb") as stored:  # The tensors follow a header, whose length is in the first eight bytes.
            total_size += named.stat().st_size - 8 - int.from_bytes(stored.read(8), "little")
    index = {"metadata": {"total_size": total_size}, "weight_map": weight_map}
    (folder / INDEX).write_text(json.dumps(index, indent=2) + "\n")
