"""Measures the memory that a learner's GPU has left for the passes of a step."""

import logging
from dataclasses import replace

import torch

from raft_ray.config import TrainingPlan
from raft_ray.planning.memory import learner_holdings
from raft_ray.system.machine import GIB

LEFT_FREE = GIB
"""The least memory that a learner leaves to CUDA's libraries and to NCCL."""
LEFT_TO_OTHERS = 0.04
"""The share of a shared GPU that a learner leaves free, for the teacher's passes and the engine's incoming weights."""
MIN_ROOM = 2 * GIB
"""A learner takes this much beside its states, even if that leaves the others less."""
USABLE_SHARE = 0.85
"""The share of the room that activations may fill. The rest is for fragmentation."""


def gpu_room(plan: TrainingPlan, folder: str, device: torch.device) -> float:
    """Claims a GPU's free memory for a learner, and returns the bytes that a step's activations may take.

    Call it at the first step, when all other roles have started. PyTorch's allocator is capped at the claim. So it
    reuses its cached blocks instead of growing, and a step that is too large fails in the learner, which can repeat it,
    and not in a vLLM engine.
    """
    with torch.random.fork_rng(devices=[]):  # Counting an adapter's parameters builds one.
        held = learner_holdings(replace(plan, sync=plan.sync.fallback), folder)
    torch.cuda.empty_cache()
    free, total = torch.cuda.mem_get_info(device)
    # Adam's moments and the gradients do not exist before the first step.
    states = max(torch.cuda.memory_allocated(device), held.weights + held.optimizer)
    lasting = states + held.gradients + held.beside
    left = max(LEFT_FREE, LEFT_TO_OTHERS * total) if plan.learner.num_gpus < 1 else LEFT_FREE
    claim = max(torch.cuda.memory_reserved(device) + free - left, lasting + held.reduction + MIN_ROOM)
    torch.cuda.set_per_process_memory_fraction(min(1.0, claim / total), device)
    logging.info("the learner claims %.1f GiB of its GPU, of which its states take %.1f", claim / GIB, lasting / GIB)
    return USABLE_SHARE * (claim - lasting)
