"""Whether optimizers, offloads and kernels train in DeepSpeed what the ordinary learner does, on a tiny model.

    python benchmarks/engines.py

On the GPU, or on the CPU where there is none. The last line that it prints is a JSON object: by engine, how far its
weights are after three steps from those of the first one, as a share of the way that these went; or why it is left out.
"""

import json
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

sys.path.insert(0, str(Path(__file__).parents[1]))

from actors.distill.student_engine import make_engine
from actors.engine.weights import full_tensors
from raft_ray.config import settings
from raft_ray.config.conflicts import conflicts
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.distill.step import train_step
from raft_ray.distill.student import make_micro_batches
from raft_ray.models import TINY, resolve
from raft_ray.models.prompts import EncodedRow

ENGINES = {
    "adamw": ["learner.zero_stage=2"],
    "adamw_8bit": ["learner.zero_stage=2", "learner.optimizer=adamw_8bit"],
    "paged": ["learner.zero_stage=2", "learner.optimizer=paged"],
    "liger": ["learner.zero_stage=2", "learner.liger=true"],
    "offload": ["learner.zero_stage=2", "learner.offload=[optimizer]"],
    "offload_all": [
        *("learner.zero_stage=3", "learner.gradient_checkpointing=true"),
        "learner.offload=[optimizer,parameters,activations]",
    ],
}


def trained(keys: list[str]) -> tuple[Tensor, Tensor]:
    """All weights in a row, before and after three steps of several micro-batches."""
    config = settings.load("smoke", keys)
    engine = make_engine(config.plan, resolve(TINY))

    def weights() -> Tensor:
        tensors = full_tensors(engine.module.model, config.learner.zero_stage, dtype=torch.float32, device="cpu")
        return torch.cat([tensor.flatten().clone() for _, tensor in tensors])

    drawn, start = np.random.default_rng(0), weights()
    rows = [EncodedRow(i, drawn.integers(3, 400, 9).tolist(), drawn.integers(3, 400, 4).tolist(), []) for i in range(8)]
    batches = make_micro_batches(rows, None, total=len(rows), tokens=32, share_prompt=False)
    for _ in range(3):
        on_device = [batch.to(engine.device) for batch in batches]
        train_step(engine, on_device, balancer=EmaBalancer(), ranks=1, keep_graph=True, reduce=list)
    return start, weights()


def main() -> None:
    on_gpu = torch.cuda.is_available()
    os.environ |= {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1"}
    found: dict[str, float | str] = {}
    want: Any = None
    with tempfile.TemporaryDirectory() as folder:
        store = f"file://{folder}/store"
        torch.distributed.init_process_group("nccl" if on_gpu else "gloo", init_method=store, rank=0, world_size=1)
        for name, own in ENGINES.items():
            keys = ["model.dtype=bfloat16", f"learner.num_gpus={int(on_gpu)}", *own]
            if refused := next(conflicts(settings.load("smoke", keys)), None):
                found[name] = f"left out: {refused}"
                continue
            start, end = trained(keys)
            want = end if want is None else want
            found[name] = float((end - want).norm() / (want - start).norm())
        torch.distributed.destroy_process_group()
    print(json.dumps(found))


if __name__ == "__main__":
    main()
