"""Decides for `learner.graphs=auto` whether the graphs of a step's micro-batches fit into memory together."""

from collections.abc import Sequence
from dataclasses import dataclass

import torch

from raft_ray import models
from raft_ray.config import TrainingPlan
from raft_ray.distill.student import training_dtype
from raft_ray.models.head import Head
from raft_ray.planning.memory import traced_plan
from raft_ray.system.machine import Machine

SAFE_SHARE = 0.5
"""The share of the plan's spare memory that graphs may take. The rest is for fragmentation and other programs."""


@dataclass(frozen=True)
class GraphRoom:
    """A learner's spare memory for keeping several micro-batches' autograd graphs, and a graph's cost, in bytes."""

    spare: float
    per_token: float
    per_batch: int

    def holds(self, tokens: Sequence[int]) -> bool:
        """Returns whether the autograd graphs of micro-batches with the given token counts fit in memory together.

        The largest is not counted, since the memory estimate has already reserved room for it.
        """
        return sum(self.per_batch + count * self.per_token for count in sorted(tokens)[:-1]) <= self.spare


def plan_graph_room(training: TrainingPlan, folder: str, teacher: str, machine: Machine) -> GraphRoom:
    """Estimates the memory that a learner on `machine` can spare to keep several micro-batches' autograd graphs.

    The spare memory is 0 if the model's activations cannot be estimated.
    """
    with torch.random.fork_rng(devices=[]):  # Building an adapter draws random numbers.
        plan = traced_plan(training, folder, teacher, machine)
        head = Head.of(models.empty_model(folder, training.model, training_dtype(training)))
    spare = [
        SAFE_SHARE * (device.capacity - device.sum()) / ranks
        for device in plan.devices
        if device.capacity is not None
        and (ranks := sum(need.count for need in device.needs if need.role == "learner rank" and need.computes))
    ]
    if not spare or plan.bytes_per_token is None:
        return GraphRoom(spare=0, per_token=1, per_batch=0)
    # Each of the two losses holds its gradient of the head until the backward pass.
    return GraphRoom(min(spare), plan.bytes_per_token, 0 if training.learner.lora.rank else 2 * head.weight.nbytes)
