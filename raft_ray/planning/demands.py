"""Compares the memory that each stage of a run on GPUs is expected to take with the memory that it can count on.

`check_memory` refuses only a run that cannot fit. The demands here add working memory and a margin, so that a layout
which meets them all is expected to run. Stages follow one another, so each has the devices to itself:

    stage 1, written rows     an engine
    teacher's trial           the teacher's model
    damping                   the original model, and one layer's inputs in float32
    training                  learners, engines and teachers
    evaluation                an engine; then the model with two output heads in float32

An engine that runs alone has at least the share that it has in training, so one demand covers all engines.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from raft_ray.config import Config, Dtype
from raft_ray.distill.damping import MAX_BYTES
from raft_ray.distill.order import Phase
from raft_ray.models.locations import teacher_folder
from raft_ray.planning import memory, working_memory
from raft_ray.planning.memory import CUDA_CONTEXT_BYTES, USABLE_HOST_SHARE, Activations, Plan
from raft_ray.planning.model_sizes import model_size, student_size
from raft_ray.system.machine import GIB, Machine

USABLE_GPU_SHARE = 0.97
"""The share of a GPU's free memory that a plan may fill. The rest is for fragmentation."""
MIN_CONTEXTS = 2
"""The fewest whole contexts that an engine's KV cache shall hold."""


@dataclass(frozen=True)
class Demand:
    """The bytes that a part of a run needs of one kind of memory, and the bytes that it may use."""

    part: str
    device: str
    needed: float
    usable: float

    @property
    def load(self) -> float:
        """The ratio of needed to usable memory. The demand is met up to 1."""
        return self.needed / max(1.0, self.usable)

    def __str__(self) -> str:
        needed = f"{self.needed / GIB:.1f} GiB of {self.device}"
        return f"{self.part} needs about {needed}, and {self.usable / GIB:.1f} are usable"


def usable_gpu_bytes(machine: Machine) -> float:
    """Returns the bytes that a run may fill on whichever GPU of `machine` Ray gives it."""
    return USABLE_GPU_SHARE * min(machine.free_gpu_memory)


def engine_bytes(config: Config, folder: str, machine: Machine, gpus: int, contexts: int = MIN_CONTEXTS) -> int:
    """Returns the bytes that a vLLM engine needs on each of its `gpus` GPUs, with a cache of `contexts` contexts."""
    size = model_size(config, folder)
    cache = size.cache_bytes(contexts * (config.model.context or size.context or config.data.max_prompt), gpus)
    workspace = working_memory.engine_workspace(size, min(machine.gpus), shares_gpu=config.rollout.num_gpus < 1)
    return size.weight_bytes // gpus + workspace + cache


def engine_room(config: Config, folder: str, machine: Machine) -> float:
    """Returns the bytes that the other roles of a training leave for each vLLM engine's share of its GPU."""
    usable = usable_gpu_bytes(machine)
    rooms = [usable - CUDA_CONTEXT_BYTES]
    for device in estimated_plan(config, folder, machine).devices[:-1]:
        if engines := [need for need in device.needs if need.role == "rollout engine"]:
            shares = sum(need.weights + need.kv_cache for need in engines)
            rooms.append((usable - device.sum(Phase.sampling) + shares) / len(engines))
    return min(rooms)


def estimated_plan(config: Config, folder: str, machine: Machine) -> Plan:
    """Returns the memory plan of a training on GPUs, with activations that are estimated by formula."""
    teacher = teacher_folder(config, folder)
    size = model_size(config, folder)
    length = memory.row_tokens(config.plan, size.context)
    fuses = machine.has_bfloat16 or config.model.dtype is Dtype.float32
    # The batch size may be chosen later, so a micro-batch counts as full.
    tokens = max(memory.microbatch_tokens(config.plan, length), config.learner.planned_tokens)
    learner = working_memory.learner_workspace(config, size, tokens, length, fuses_attention=fuses)
    config = memory.with_planned_sync(config, folder, teacher, machine)
    activations = Activations(
        learner=learner + memory.learner_holdings(config.plan, folder).beside,
        teacher=working_memory.teacher_workspace(
            model_size(config, teacher), max(config.teacher.planned_tokens, length)
        ),
        # New weights arrive in parts, outside vLLM's share. An engine that wakes takes them before its KV cache.
        engine=0 if config.plan.takes_turns else size.incoming_bytes,
    )
    return memory.assemble_plan(config.plan, folder, teacher, machine, activations)


def training_demands(config: Config, folder: str, machine: Machine) -> Iterator[Demand]:
    """Yields the demands of one training, and of the tasks that prepare it."""
    *gpus, host = estimated_plan(config, folder, machine).devices
    for device in gpus:
        yield Demand("the training", "a GPU", device.sum(), usable_gpu_bytes(machine))
    usable = USABLE_HOST_SHARE * machine.memory
    yield Demand("the training", "main memory", host.sum(), usable)
    if config.distill.damping.rank:
        yield Demand("the damping", "main memory", MAX_BYTES, usable)
    yield from preparation_demands(config, folder, machine, config.teacher.num_gpus if config.plan.uses_teachers else 1)


def preparation_demands(config: Config, folder: str, machine: Machine, gpus: float) -> Iterator[Demand]:
    """Yields the demands of the teacher's passes and of the damping, which spread a whole model over `gpus` GPUs."""
    if config.plan.needs_teacher:
        size = model_size(config, teacher_folder(config, folder))
        workspace = working_memory.teacher_workspace(size, _scored_tokens(config))
        yield _on_gpus("the teacher", size.weight_bytes, workspace, machine, gpus)
    if config.distill.damping.rank:
        width = student_size(config.plan, folder).damped_width
        workspace = working_memory.damping_workspace(width, config.distill.damping.rank)
        yield _on_gpus("the damping", model_size(config, folder).weight_bytes, workspace, machine, gpus)


def scoring_demands(config: Config, folder: str, machine: Machine, gpus: float) -> Iterator[Demand]:
    """Yields the demands of the forward passes of stage 1 and of the evaluation, on `gpus` GPUs."""
    size = model_size(config, folder)
    if config.refine.enabled and config.refine.gap:
        workspace = working_memory.teacher_workspace(size, _scored_tokens(config))
        yield _on_gpus("stage 1", size.weight_bytes, workspace, machine, gpus)
    if config.eval.enabled:
        workspace = working_memory.drift_workspace(size, _scored_tokens(config))
        yield _on_gpus("the evaluation", size.weight_bytes, workspace, machine, gpus)


def engine_demand(config: Config, folder: str, machine: Machine) -> Demand:
    """Returns the demand of a vLLM engine on the share of a GPU that `rollout.gpu_memory_utilization` gives it."""
    share = config.rollout.gpu_memory_utilization * min(machine.gpus)
    needed = engine_bytes(config, folder, machine, config.rollout.tensor_parallel)
    return Demand("the rollout engine", "a GPU", needed, min(share, usable_gpu_bytes(machine) - CUDA_CONTEXT_BYTES))


def _scored_tokens(config: Config) -> int:
    return max(config.teacher.planned_tokens, config.model.context or 0)


def _on_gpus(part: str, weights: int, workspace: int, machine: Machine, gpus: float) -> Demand:
    return Demand(part, "a GPU", weights / max(1, gpus) + workspace + CUDA_CONTEXT_BYTES, usable_gpu_bytes(machine))
