"""What a run's roles take of memory and of GPUs, counted from the model's config before anything starts.

```
one process takes               learner rank       teacher       rollout engine
  weights                       ZeRO 3 shards      1 / num_gpus  whole, or 1 / tensor_parallel
  gradients, optimizer          by ZeRO stage      -             -
  activations (an estimate)     a micro-batch      teacher.tokens  -
  KV cache                      -                  -             kv_cache_gib, or what its share of a GPU leaves
```

Frozen weights on a CPU are mapped from the model's files, so they count once for all processes that read them there.
What learners on a GPU offload or page (`learner.offload`, `learner.optimizer`) is in the machine's memory. vLLM's own
activations, CUDA graphs and buffers for new weights are not told apart: on a GPU they come out of what is called the KV
cache here, on a CPU they are not counted.

Everything but activations is exact, so a run that cannot fit is refused. `live_memory` estimates activations. The roles
on a device are summed even if they take turns, because PyTorch caches freed memory. Only with `rollout.sleep_mode` does
a sleeping role release its GPU memory, and then the larger phase counts. The plan is for the weight sync that the
training will use.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import torch

from raft_ray import models
from raft_ray.config import (
    Balance,
    Config,
    Dtype,
    Graphs,
    Offload,
    Optimizer,
    RolloutConfig,
    Sections,
    SyncAdapter,
    SyncBackend,
    TrainingPlan,
)
from raft_ray.config.sync_choice import fastest_sync
from raft_ray.distill.head_products import chunk_positions
from raft_ray.distill.order import Phase
from raft_ray.distill.student import training_dtype
from raft_ray.errors import ConfigError
from raft_ray.models.adapters import adapted_layers
from raft_ray.models.architectures import longest_sequence
from raft_ray.models.head import Head
from raft_ray.models.locations import teacher_folders
from raft_ray.planning.learner_memory import PACKED_BYTES, LearnerBytes, learner_bytes
from raft_ray.planning.live_memory import HostTensors, scoring_bytes, training_bytes
from raft_ray.planning.model_sizes import NEEDS_VALUES, model_size, settle_meta_attention, student, student_size
from raft_ray.planning.parameter_counts import KnownCounts, ParameterCount
from raft_ray.system.machine import GIB, Machine, take_gpus

USABLE_HOST_SHARE = 0.8
"""The share of the main memory that an automatic choice may fill. Ray and the system need the rest."""
MAX_ENGINE_SHARE = 0.95
"""The largest useful `rollout.gpu_memory_utilization`. CUDA contexts need the rest."""
_PROCESS = round(0.4 * GIB)
"""The baseline host memory of a process that has loaded torch, in bytes."""
CUDA_CONTEXT_BYTES = round(0.5 * GIB)
"""The GPU memory of a process's CUDA context and library workspaces, in bytes."""
MODEL_FILES = "model files"
_HALF = "model.dtype=bfloat16 (float16 on GPUs before Ampere)"


@dataclass(frozen=True)
class Need:
    """The bytes that a learner, teacher or vLLM process needs on a device, for weights, gradients and so on."""

    role: str
    weights: int = 0
    gradients: int = 0
    optimizer: int = 0
    kv_cache: int = 0
    process: int = 0
    buffers: int = 0
    """The peak size of temporary buffers after the passes: for gradient reduction, for pushing weights to engines, or
    for the float32 heads that measure drift."""
    activations: int | None = 0
    """The peak activation memory, or None if the model cannot run on the meta device."""
    count: int = 1
    """Such processes on the device."""
    awake: Phase | None = None
    """The phase in which the process holds its memory; otherwise only `process` counts. None means all phases."""
    computes: bool = True
    """Whether the process computes on this device. False for the host memory of a process on a GPU."""

    @property
    def passes(self) -> int | None:
        """The peak temporary memory: the larger of buffers and activations, or None if unknown."""
        return None if self.activations is None else max(self.buffers, self.activations)

    @property
    def total(self) -> int:
        lasting = self.weights + self.gradients + self.optimizer + self.kv_cache + self.process
        return lasting + (self.passes or self.buffers)


@dataclass(frozen=True)
class Device:
    """A GPU or the host's RAM in a memory estimate, with its capacity and the needs of the processes that use it."""

    name: str
    capacity: int | None
    """In bytes; none where this machine does not have it."""
    needs: list[Need]

    def sum(self, phase: Phase | None = None) -> int:
        """Returns the bytes that all processes need on this device in sampling or training; by default the larger."""
        if phase is None:
            return max(self.sum(each) for each in (Phase.sampling, Phase.training))
        return sum(need.count * (need.total if need.awake in (None, phase) else need.process) for need in self.needs)


@dataclass(frozen=True)
class Plan:
    """The memory that a run takes on each device, and the largest settings that fit."""

    parameters: int
    trained: int
    devices: list[Device]
    most: dict[str, int] = field(default_factory=dict)
    """Key -> the largest value of it that fits beside all else; 0 where none does."""
    bytes_per_token: float | None = None
    """What one more token adds to a learner's graph; None if its passes were not counted."""
    original: int = 0
    """The parameters of the original model; `parameters` includes those of an adapter."""


@dataclass(frozen=True)
class Activations:
    """The peak temporary bytes of one process of each role. None means that they are unknown."""

    learner: int | None = 0
    teacher: int | None = 0
    engine: int = 0
    offloaded: int = 0
    """The activations that a learner keeps in host memory."""
    object_store: int = 0
    """A second version of the weights. Without room it spills to disk, which is slow but no reason to refuse a run."""


Peaks = list[tuple[int, int]]
"""`(tokens, peak bytes)` of measured passes, in ascending order."""
_LARGE = 2**15
"""A token count at which the layers dominate peak memory. Logits dominate small passes, which do not extrapolate."""


def make_plan(config: Config, folder: str, teacher: str, machine: Machine, *, passes: bool = True) -> Plan:
    """Estimates the memory that a training needs on each device of `machine`.

    Args:
        folder: the folder or hub name of the student's original model. Only config.json is read.
        teacher: the teacher's folder or hub name.
        passes: also estimate activations, which takes seconds. Without them, all counts are exact.

    Raises:
        ModelError: if a model cannot be built.
    """
    training = with_planned_sync(config, folder, teacher, machine).plan
    if passes:
        return traced_plan(training, folder, teacher, machine)
    return assemble_plan(training, folder, teacher, machine, Activations())


def traced_plan(training: TrainingPlan, folder: str, teacher: str, machine: Machine) -> Plan:
    """Returns the memory plan of a training, with the activations of its passes on the meta device."""
    model = other = student(training, folder)
    if teacher != folder or adapted_layers(model):
        other = models.empty_model(teacher, training.model)
        settle_meta_attention(other)
    length = longest_row(training, model)
    held = learner_holdings(training, folder)
    tokens = {"learner": microbatch_tokens(training, length), "teacher": max(training.teacher.planned_tokens, length)}
    lines = {"learner": _peaks(lambda n: _training(training, model, n, length, held)[0], length, tokens["learner"])}
    if training.needs_teacher:
        scores = partial(scoring_bytes, other, length=length, top_k=training.objective.top_k)
        lines["teacher"] = _peaks(scores, length, tokens["teacher"])
    offloaded = 0
    if lines["learner"] and Offload.activations in training.learner.offload:
        offloaded = _training(training, model, tokens["learner"], length, held)[1]
    traced = {role: _interpolate(line, tokens[role]) if line else None for role, line in lines.items()}
    total = student_size(training, folder).parameters
    second = max(0, stored_weight_bytes(training, total) - total * training_dtype(training).itemsize)
    activations = Activations(traced["learner"], traced.get("teacher", 0), offloaded=offloaded, object_store=second)
    plan = assemble_plan(training, folder, teacher, machine, activations)
    if peaks := lines.get("learner"):
        (few, small), (many, large) = peaks[-2:]
        plan = replace(plan, bytes_per_token=(large - small) / (many - few))
    for role, key in (("learner", "learner.max_tokens_per_microbatch"), ("teacher", "teacher.tokens")):
        line = lines.get(role)
        if line is None or (role == "learner" and _keeps_graphs(training)):
            continue  # Its passes are not known, or whole steps are kept, whatever the micro-batches.
        most = _max_tokens(plan.devices, "learner rank" if role == "learner" or training.learners_score else role, line)
        if most is not None:
            plan.most[key] = most
    return plan


def with_planned_sync(config: Config, folder: str, teacher: str, machine: Machine) -> Config:
    """Returns a copy of `config` in which each `auto` of `sync` is replaced by the way that the training will take."""
    return _with_fastest_sync(with_fitting_adapter(config, folder, teacher, machine), folder, machine)


def with_fitting_adapter(config: Config, folder: str, teacher: str, machine: Machine) -> Config:
    """Returns `config`, with `sync.adapter=merged` in place of `auto` if a hot adapter overfills the main memory.

    A sleeping engine keeps a copy of its weights there under a hot adapter. Merged weights come anew at each step.
    """
    if config.plan.takes_turns and config.sync.adapter is SyncAdapter.auto:
        fastest = _with_fastest_sync(config, folder, machine)
        host = assemble_plan(fastest.plan, folder, teacher, machine, Activations()).devices[-1]
        if fastest.plan.swaps_adapters and host.sum() > USABLE_HOST_SHARE * machine.memory:
            return replace(config, sync=replace(config.sync, adapter=SyncAdapter.merged))
    return config


def _with_fastest_sync(config: Config, folder: str, machine: Machine) -> Config:
    has_adapter = models.split(folder)[1] is not None
    return replace(config, sync=fastest_sync(config, continues_adapter=has_adapter, on_cluster=bool(machine.nodes)))


def assemble_plan(
    training: TrainingPlan, folder: str, teacher: str, machine: Machine, activations: Activations
) -> Plan:
    """Returns the memory plan of a training with the given activations. `training.sync` must hold no `auto`."""
    size = student_size(training, folder)
    served = model_size(training, folder)
    held = learner_holdings(training, folder)
    passes = activations.learner
    if training.learners_score and passes and activations.teacher:
        passes = max(passes, activations.teacher)
    needs = {
        "learner": _learner(training, held, passes),
        "teacher": Need(
            "teacher",
            sum(_teacher_weights(training, each) for each in _teacher_models(training, folder, teacher)),
            process=_process(training.teacher.num_gpus),
            activations=activations.teacher,
        ),
        "rollout": replace(_lone_engine(training, folder), activations=activations.engine),
    }
    files = _share_mapped_weights(training, folder, teacher, needs)
    parked = backup = 0
    if training.takes_turns:
        parked = round(held.weights * size.pinning_factor) + held.gradients + held.optimizer
        if training.swaps_adapters:
            backup = served.pinned_bytes if machine.pins_memory else served.weight_bytes
    on_host = {
        "learner": Need(
            "learner rank",
            weights=held.host_weights,
            optimizer=held.host_optimizer,
            process=_PROCESS + parked,
            activations=activations.offloaded,
        ),
        "teacher": Need("teacher", process=_PROCESS),
        "rollout": Need("rollout engine", process=_PROCESS + backup),
    }
    devices = _devices(training, needs, on_host, machine)
    if files:
        devices[-1].needs.append(Need(MODEL_FILES, files))
    if training.uses_engines:
        sent = 2 * size.trained if training.sends_factors else size.parameters
        version = sent * training_dtype(training).itemsize + size.basis_bytes * training.sends_factors
        devices[-1].needs.append(Need("object store", version, buffers=activations.object_store))
    return Plan(size.parameters, size.trained, devices, original=served.parameters)


def _share_mapped_weights(training: TrainingPlan, folder: str, teacher: str, needs: dict[str, Need]) -> int:
    """Takes the weights that roles on a CPU map from files out of their `needs`, and returns the bytes of the files."""
    mapping = {}
    # With several ranks, rank 0 overwrites the weights of the others.
    if training.keeps_files_mapped and training.learner.num_workers == 1:
        mapping["learner"] = folder, training_dtype(training)
    if (
        training.uses_teachers
        and not training.teacher.num_gpus
        and teacher in _teacher_models(training, folder, teacher)
    ):
        mapping["teacher"] = teacher, getattr(torch, training.model.dtype.value)
    files: dict[str, int] = {}
    for role, (name, dtype) in mapping.items():
        size = model_size(training, name)
        if size.stored_as and (mapped := size.mapped_parameters(dtype)):
            needs[role] = replace(needs[role], weights=needs[role].weights - mapped * dtype.itemsize)
            files[name] = mapped * size.stored_as.itemsize
    size, dtype = model_size(training, folder), getattr(torch, training.model.dtype.value)
    is_local = not training.rollout.num_gpus and training.rollout.tensor_parallel == 1
    if training.sends_factors and is_local and size.stored_as and size.half_storable and size.mapped_parameters(dtype):
        # An engine maps the linear layers of a large model, except those that the adapter changes.
        mapped = max(0, size.half_storable - student_size(training, folder).adapted)
        needs["rollout"] = replace(needs["rollout"], weights=needs["rollout"].weights - mapped * dtype.itemsize)
        files[folder] = max(files.get(folder, 0), size.half_storable * size.stored_as.itemsize)
    return sum(files.values())


def learner_holdings(training: TrainingPlan, folder: str) -> LearnerBytes:
    """Returns a learner rank's memory without activations. `training.sync` must hold no `auto`."""
    size = student_size(training, folder)
    half = training_dtype(training) is torch.bfloat16
    held = learner_bytes(training.learner, size.parameters, size.trained, largest=size.largest_trained, half=half)
    saved = size.saved_bytes[training.learner.lora.base] if training.trains_on_quantised else 0
    # With evaluations the original's head stays in host memory.
    head = 4 * size.output_head if training.validation.every else 0
    heads = head * ((training.learner.num_gpus > 0) + half)
    return replace(
        held,
        weights=held.weights + size.basis_bytes - saved,
        host_weights=held.host_weights + head,
        reduction=max(held.reduction, heads, _push_buffer_bytes(training, folder)),
    )


def stored_weight_bytes(training: TrainingPlan, parameters: int) -> int:
    """Returns the bytes of weights that Ray's object store holds at once during a training.

    Engines pull one version while the learners put the next. If later versions are pushed, or are adapters, the store
    holds the first version alone. `auto` counts as two versions, since it may fall back to the object store.
    An adapter's factors are small beside the room that the store has for samples and the export.
    """
    if not training.uses_engines or training.sends_factors:
        return 0
    is_pushed = training.needs_rollouts and training.sync.backend in (SyncBackend.nccl, SyncBackend.ipc)
    versions = 1 if is_pushed or training.swaps_adapters else 2
    return versions * parameters * training_dtype(training).itemsize


def object_store_bytes(config: Config, folder: str, counts: KnownCounts | None = None) -> int:
    """Returns the bytes that Ray's object store needs so that a training spills nothing to disk.

    That is the weights on their way to vLLM, plus twice `PACKED_BYTES` for samples or the model's export.
    """
    known = counts.get(config) if counts else None
    parameters = known.original if known else model_size(config, folder).parameters
    return stored_weight_bytes(config.plan, parameters) + 2 * PACKED_BYTES


def checkpoint_bytes(config: Config, folder: str, counts: KnownCounts | None = None) -> int:
    """Returns about how large a checkpoint is: the trained weights, their float32 masters, and two moments."""
    known = counts.get(config) if counts else None
    trained = known.trained if known else student_size(config.plan, folder).trained
    return int(trained * (training_dtype(config).itemsize + 12))


def _check_cache(config: Config, need: Need, device: str, capacity: int) -> None:
    """Raises `ConfigError` if a rollout engine's weights leave no GPU memory for its KV cache."""
    if need.role == "rollout engine" and need.weights and not need.kv_cache:
        if need.weights >= MAX_ENGINE_SHARE * capacity:
            half = f"set {_HALF}, " if config.model.dtype is Dtype.float32 else ""
            raise ConfigError(
                f"model.path={config.model.path}: the rollout engine's weights take {_gib(need.weights)} GiB of "
                f"{device}, which has {_gib(capacity)}; take a smaller model, {half}or split the engine over more GPUs "
                "with rollout.tensor_parallel and rollout.num_gpus"
            )
        raise ConfigError(
            f"rollout.gpu_memory_utilization={config.rollout.gpu_memory_utilization:g}: the rollout engine's weights "
            f"take {_gib(need.weights)} GiB of {device}, which has {_gib(capacity)}: no KV cache is left; raise it"
        )


def check_memory(
    config: Config, folder: str, teacher: str, machine: Machine, counts: KnownCounts | None = None
) -> None:
    """Raises `ConfigError` if the roles need more memory than a device has, even without activations.

    The model's parameter counts are added to `counts`, from which `object_store_bytes` and `checkpoint_bytes` take
    them instead of building the model again.
    """
    plan = make_plan(config, folder, teacher, machine, passes=False)
    if counts is not None:
        counts.add(config, ParameterCount(plan.original, plan.trained))
    for device in plan.devices:
        if device.capacity is None:
            continue
        for need in device.needs:
            _check_cache(config, need, device.name, device.capacity)
        if (needed := device.sum()) <= device.capacity:
            continue
        processes = (need for need in device.needs if need.role != MODEL_FILES)
        largest = max(processes, key=lambda need: need.count * need.total)
        parts = ", ".join(f"{need.count} {need.role} {_gib(need.count * need.total)}" for need in device.needs)
        parts = parts.replace(f"1 {MODEL_FILES}", MODEL_FILES)
        raise ConfigError(
            f"model.path={config.model.path}: the {largest.role} does not fit: the roles need at least {_gib(needed)} "
            f"GiB of {device.name} ({parts}), and there are {_gib(device.capacity)}; {_fix(config, largest, device)}, "
            "or take a smaller model or a larger machine"
        )
    if machine.gpus:
        _check_other_stages(config, folder, machine)


def check_engine_memory(config: Config, folder: str, machine: Machine) -> None:
    """Raises `ConfigError` if the model's vLLM engine does not fit in a command that trains nothing."""
    alone = replace(config, rollout=config.lone_engine)
    need = _lone_engine(alone.plan, folder)
    if alone.rollout.num_gpus:
        if machine.gpus:
            _check_cache(alone, _with_gpu_cache(alone.rollout, need, machine.gpus[0]), "GPU 0", machine.gpus[0])
        return
    engines = config.refine.actors if config.refine.enabled else 1
    if engines * need.total > machine.memory:
        fixes = ["lower refine.actors"] * (engines > 1) + [f"set {_HALF}"] * (config.model.dtype is Dtype.float32)
        fixes += [f"lower rollout.kv_cache_gib={alone.rollout.kv_cache_gib:g}"] * (need.kv_cache > need.weights)
        raise ConfigError(
            f"model.path={config.model.path}: generating with it needs {_gib(engines * need.total)} GiB of memory, and "
            f"there are {_gib(machine.memory)}; {', or '.join([*fixes, 'take a smaller model or a larger machine'])}"
        )


def _check_other_stages(config: Config, folder: str, machine: Machine) -> None:
    """Raises `ConfigError` if a process that runs before or after the training cannot hold the model on its GPUs."""
    generates = config.eval.enabled or config.keeps_answers or "self" in config.refine.roles
    if generates and not config.plan.uses_engines and config.rollout.num_gpus:
        check_engine_memory(config, folder, machine)
    scores = config.eval.enabled or (config.refine.enabled and config.refine.gap)
    if scores and config.teacher.num_gpus and (whole := _teacher_weights(config, folder)) > max(machine.gpus):
        raise ConfigError(
            f"model.path={config.model.path}: gap and evaluation hold its {_gib(whole)} GiB on one GPU, which has "
            f"{_gib(max(machine.gpus))}; set teacher.num_gpus=0, or refine.gap=false eval.enabled=false, or spread "
            "it over more GPUs with a higher teacher.num_gpus"
        )
    damps_on_learner = config.distill.damping.rank and not config.plan.uses_teachers and config.learner.num_gpus
    if damps_on_learner and (whole := model_size(config, folder).weight_bytes) > max(machine.gpus):
        raise ConfigError(
            f"model.path={config.model.path}: the damping holds its {_gib(whole)} GiB on one GPU, which has "
            f"{_gib(max(machine.gpus))}; set distill.damping.rank=0, or take a smaller model"
        )


def longest_row(training: TrainingPlan, model: Any) -> int:
    """Tokens of the longest sequence that a micro-batch can have."""
    return row_tokens(training, longest_sequence(model.config.get_text_config()))


def row_tokens(training: TrainingPlan, model_context: int | None) -> int:
    """Returns the tokens of the longest training sequence, for a model that reads up to `model_context` tokens."""
    written = training.longest_rollout if training.needs_teacher else 0
    longest = training.longest_row + written
    return int(min(training.model.context or model_context or longest, longest))


def microbatch_tokens(training: TrainingPlan, length: int) -> int:
    """Returns the most tokens whose activations a learner rank holds at once, for sequences of `length` tokens."""
    learner, others = training.learner, training.streams[1:]
    limit = max(learner.planned_tokens, length)
    # The scored rows of all streams are shared out together, so one rank may get more than its share of the table's.
    scored = learner.global_batch_size + sum(stream.rows for stream in others if stream.scored)
    table = min(learner.global_batch_size, -(-scored // learner.num_workers)) * length
    held = table if _keeps_graphs(training) else min(table, limit)
    # Further streams may fill a micro-batch of their own, or the table's prefix tree.
    return max(held, limit) if others else held


def _keeps_graphs(training: TrainingPlan) -> bool:
    """Returns whether learners always keep the autograd graphs of all micro-batches of a step in memory.

    They need them only if the KL weight λ depends on that step's losses.
    """
    balanced = training.uses_distillation and training.objective.balance is Balance.ema
    return balanced and training.learner.graphs is Graphs.keep_graph


def _push_buffer_bytes(training: TrainingPlan, folder: str) -> int:
    """Returns the bytes of the buffers through which a learner sends weights to the vLLM engines.

    NCCL uses two buffers, CUDA IPC one, and the object store none.
    """
    if not training.needs_rollouts:  # What evaluates comes by the object store.
        return 0
    parts = {SyncBackend.nccl: 2, SyncBackend.ipc: 1}.get(training.sync.backend, 0)
    size = student_size(training, folder)
    width = training_dtype(training).itemsize
    return min(parts * max(PACKED_BYTES, width * size.largest_tensor), width * size.parameters)  # No tensor is cut.


def _training(training: TrainingPlan, model: Any, tokens: int, length: int, held: LearnerBytes) -> tuple[int, int]:
    """Returns a micro-batch's peak bytes on the device, and the bytes offloaded to host memory.

    The peak includes DeepSpeed's buffers, but not the gradients that remain afterwards. With `learner.liger`, the real
    use is lower.
    """
    host = HostTensors() if training.learner.num_gpus and Offload.activations in training.learner.offload else None
    shared = training.uses_distillation and training.learner.share_prompt is not False
    top_k = training.objective.top_k if training.needs_teacher else None
    chunk = chunk_positions(Head.of(model), on_gpu=training.learner.num_gpus > 0)
    found = training_bytes(
        model, tokens, length=length, top_k=top_k, shared=shared, keeps=held.left > 0, host=host, chunk_size=chunk
    )
    return max(0, found - held.left) + held.beside, host.bytes if host else 0


def _peaks(measure: Callable[[int], int], length: int, tokens: int) -> Peaks | None:
    """Returns `(token count, peak bytes)` from `measure` at several batch sizes, for interpolating memory use.

    The sizes are one sequence of `length` tokens, about `tokens` tokens, and two large batches.

    Returns None if the model cannot run on the meta device.
    """
    large = max(1, _LARGE // length)
    rows = sorted({1, min(-(-tokens // length), large), large, large + 1})
    try:
        return [(count * length, measure(count * length)) for count in rows]
    except NEEDS_VALUES:
        return None


def _interpolate(points: list[tuple[int, int]], x: float) -> int:
    """Interpolates `points` linearly at `x`, or extrapolates from the nearest two."""
    after = next((at for at in range(1, len(points)) if points[at][0] > x), -1)
    (x0, y0), (x1, y1) = points[after - 1], points[after]
    return int(y0 + (y1 - y0) * (x - x0) / max(1, x1 - x0))


def _learner(training: TrainingPlan, held: LearnerBytes, activations: int | None) -> Need:
    on_gpu = training.learner.num_gpus > 0
    return Need(
        "learner rank",
        weights=held.weights + (0 if on_gpu else held.host_weights),
        gradients=held.gradients,
        optimizer=held.optimizer + (0 if on_gpu else held.host_optimizer),
        process=_process(training.learner.num_gpus),
        buffers=held.reduction,
        activations=activations,
        awake=Phase.training if on_gpu and training.takes_turns else None,
    )


def _process(gpus: float) -> int:
    return CUDA_CONTEXT_BYTES if gpus else _PROCESS


def _lone_engine(training: TrainingPlan, folder: str) -> Need:
    rollout = training.rollout
    weights = model_size(training, folder).weight_bytes // rollout.tensor_parallel
    if not rollout.num_gpus:
        cache = round(rollout.kv_cache_gib * GIB)
        return Need("rollout engine", weights, kv_cache=cache, process=_PROCESS)
    return Need(
        "rollout engine", weights, process=CUDA_CONTEXT_BYTES, awake=Phase.sampling if training.takes_turns else None
    )


def _with_gpu_cache(config: RolloutConfig, engine: Need, gpu_bytes: int) -> Need:
    """Returns an engine's need on a GPU. vLLM takes its share of the whole GPU, and fills it up with the KV cache."""
    return replace(engine, kv_cache=max(0, round(config.gpu_memory_utilization * gpu_bytes) - engine.weights))


def _teacher_models(training: TrainingPlan, folder: str, teacher: str) -> set[str]:
    """Returns the models that each teacher actor holds. `teacher` is the one that `teacher.path` stands for."""
    return {
        teacher if each == training.teacher_of() else own for each, own in teacher_folders(training, folder).items()
    }


def _teacher_weights(config: Sections, folder: str) -> int:
    """Returns the bytes of weights on each of a teacher's devices."""
    return model_size(config, folder).weight_bytes // max(1, int(config.teacher.num_gpus))


def _devices(
    training: TrainingPlan, needs: dict[str, Need], on_host: dict[str, Need], machine: Machine
) -> list[Device]:
    """Assigns each process to host memory, or to the first GPU with room for its share.

    Args:
        on_host: the host memory that a process of each role needs if it computes on a GPU.
    """
    asked = [("learner", training.learner.num_workers, training.learner.num_gpus)]
    if training.uses_engines:
        asked.append(("rollout", training.rollout.actors, training.rollout.num_gpus))
    if training.uses_teachers:
        asked.append(("teacher", training.teacher.actors, training.teacher.num_gpus))
    memory, gpus, free = list[Need](), defaultdict[int, list[Need]](list), list[float]()
    sizes = dict(enumerate(machine.gpus))
    for role, count, share in asked:
        if not share:
            memory.append(replace(needs[role], count=count))
            continue
        memory.append(replace(on_host[role], count=count, computes=False))
        for _ in range(count):
            for at in take_gpus(free, share):
                size = sizes.get(at, sizes.get(0, 0))
                gpus[at].append(
                    _with_gpu_cache(training.rollout, needs[role], size) if role == "rollout" else needs[role]
                )
    devices = [Device(f"GPU {at}", sizes.get(at), on_it) for at, on_it in gpus.items()]
    return [*devices, Device("memory", machine.memory, memory)]


def _max_tokens(devices: list[Device], role: str, line: Peaks) -> int | None:
    """Returns the most tokens per forward pass with which the processes of `role` fit on all their devices.

    `line` holds measured `(tokens, peak bytes)` pairs. Returns None if no device's capacity is known.
    """
    found = []
    for device in devices:
        ours = [need for need in device.needs if need.role == role and need.computes]
        if ours and device.capacity is not None:
            count = sum(need.count for need in ours)
            left = (device.capacity - device.sum(ours[0].awake)) / count + (ours[0].passes or 0)
            fits = left >= ours[0].buffers
            found.append(max(0, _interpolate([(size, tokens) for tokens, size in line], left)) if fits else 0)
    return min(found, default=None)


def _fix(config: Config, need: Need, device: Device) -> str:
    """Returns advice for an out-of-memory error: the settings that shrink `need`, the largest consumer on `device`."""
    on_gpu, learner, rollout = device.name.startswith("GPU"), config.learner, config.rollout
    if config.plan.takes_turns and not need.computes and config.plan.swaps_adapters:
        return "set sync.adapter=merged"
    if need.role == "rollout engine" and on_gpu:
        if need.kv_cache <= device.sum() - (device.capacity or 0):  # A lower share would not hold the weights.
            return "give it a GPU of its own with rollout.num_gpus=1"
        return f"lower rollout.gpu_memory_utilization={rollout.gpu_memory_utilization:g}"
    if need.role == "rollout engine" and need.kv_cache > need.weights:
        return f"lower rollout.kv_cache_gib={rollout.kv_cache_gib:g} or rollout.actors"
    if need.role == "learner rank":
        keys = [] if learner.lora.rank else ["learner.lora.rank=16"]
        could_offload = learner.optimizer is Optimizer.adamw and not learner.offload
        offload = "learner.offload=[optimizer]" + " learner.zero_stage=2" * (learner.zero_stage < 2)
        keys += [offload] if keys and on_gpu and could_offload else []
        keys += [_HALF] if config.model.dtype is Dtype.float32 else []
        if not on_gpu and need.count > 1:
            keys.append(f"a lower learner.num_workers than {need.count}")
        if on_gpu and learner.zero_stage < 3:
            keys.append("learner.zero_stage=3 over more learner.num_workers")
        elif on_gpu:
            keys.append(f"more learner.num_workers than {learner.num_workers}")
        return f"set {' or '.join(keys) or 'a smaller model.path'}"
    if need.role == "teacher" and on_gpu and need.count == 1:
        return f"spread it over more GPUs with teacher.num_gpus={int(config.teacher.num_gpus) + 1}"
    if need.role == "teacher":
        return "lower teacher.actors" if need.count > 1 else "set another teacher.path"
    return f"set {_HALF if config.model.dtype is Dtype.float32 else 'distill.method=sft'}"


def _gib(size: int) -> str:
    return f"{size / GIB:.1f}"
