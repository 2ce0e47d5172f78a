"""Sends 4 GB of weights through Ray's object store into a vLLM engine, and measures the memory on their way.

    python benchmarks/weight_parts.py [--layers 16] [--versions 4]

It compares a version as one object in a store of Ray's default size with parts in a store of the planned size. The
sender holds bfloat16 and sends float32, so that it copies each tensor, as it does from a GPU. The peak is the store's
bytes plus the growth of the sender's heap. The engine's own weights are not counted.
"""

import argparse
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

import psutil
import ray
import torch
from ray._private.internal_api import get_memory_info_reply, get_state_from_address
from rich.progress import track

from actors.distill.rollout import RolloutActor
from actors.engine.weight_sync import Publisher
from actors.runtime.cluster import cluster, sized_by
from actors.runtime.watch import repeated
from raft_ray import models
from raft_ray.config import Config, settings
from raft_ray.planning.learner_memory import PACKED_BYTES
from raft_ray.planning.memory import object_store_bytes


def heap() -> int:
    memory = psutil.Process().memory_info()
    return int(memory.rss - memory.shared)


def measure(config: Config, folder: str, model: Any, versions: int, *, in_parts: bool) -> dict[str, float]:
    """Returns sizes in GB."""
    sizes = {"peak": 0, "spilled": 0}
    with cluster(config, store_bytes=object_store_bytes(config, folder) * in_parts):
        actor: Any = ray.remote(RolloutActor).options(**sized_by(config.rollout, keep_memory=False))
        engine = actor.remote(config.plan, folder, {}, "rollout-0", folder)
        ray.get(engine.ready.remote())
        state = get_state_from_address(ray.get_runtime_context().gcs_address)
        publisher = Publisher(config.plan, model, 0, hold=lambda _: {})
        before = heap()

        def look() -> None:
            store = get_memory_info_reply(state).store_stats
            sizes["peak"] = max(sizes["peak"], store.object_store_bytes_used + heap() - before)
            sizes["spilled"] = store.spilled_bytes_total

        with repeated(look, 0.05, "memory"):
            for version in track(range(versions), "versions", transient=True):
                # As in a training, the version before lives until this one is whole.
                weights = publisher.pack(version, part_bytes=PACKED_BYTES if in_parts else sys.maxsize)
                ray.get(engine.load_weights.remote(weights))
        sizes |= {"version": weights.nbytes, "two versions and two parts": 2 * (weights.nbytes + PACKED_BYTES)}
    return {name: round(size / 1e9, 2) for name, size in sizes.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--layers", type=int, default=16)
    parser.add_argument("--versions", type=int, default=4)
    arguments = parser.parse_args()
    os.environ["RAFT_RAY_FORK"] = "0"  # Forks keep the memory that they free.
    config = settings.load("smoke", ["rollout.kv_cache_gib=0.25"])
    with tempfile.TemporaryDirectory() as folder:
        shutil.copytree(models.resolve(models.TINY), folder, dirs_exist_ok=True)
        path = Path(folder, "config.json")
        shape = {"hidden_size": 2048, "intermediate_size": 10240, "num_hidden_layers": arguments.layers}
        path.write_text(json.dumps(json.loads(path.read_text()) | shape))
        model = models.empty_model(folder, config.model, torch.bfloat16).to_empty(device="cpu")
        model.tie_weights()
        for parameter in model.parameters():
            parameter.data.fill_(0.01)
        for name, in_parts in (("parts", True), ("one object", False)):
            print(name, measure(config, folder, model, arguments.versions, in_parts=in_parts), flush=True)


if __name__ == "__main__":
    main()
