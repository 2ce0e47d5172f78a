"""Chooses the devices of a run's roles: the first layout that the memory plan finds room for."""

import math
from copy import deepcopy
from dataclasses import replace
from operator import attrgetter

from raft_ray.config import DEFAULT_MODEL, Config, Dtype, Target, settings
from raft_ray.config.choices import Chooser
from raft_ray.config.common import GPU_MODEL, SMALL_MODEL
from raft_ray.config.keys import assigned
from raft_ray.config.references import shown
from raft_ray.config.scope import Scope
from raft_ray.data.answer_kinds import AnswerKind
from raft_ray.errors import ConfigError
from raft_ray.models.locations import teacher_folder
from raft_ray.planning.gpu_layouts import LayoutKeys, fastest_zero_stage, staleness
from raft_ray.planning.layout_search import LayoutSearch, RatedLayout, contradicts_user
from raft_ray.planning.memory import USABLE_HOST_SHARE, check_memory, make_plan, row_tokens
from raft_ray.planning.model_sizes import model_size
from raft_ray.planning.open_models import OPEN_MODELS, fitting_models
from raft_ray.planning.resources import gpus_needed, stage2
from raft_ray.planning.working_memory import learner_workspace
from raft_ray.planning.workload import InputProfile
from raft_ray.system.gpu_driver import gpu_build_advice
from raft_ray.system.hub import split_revision
from raft_ray.system.machine import GIB, Machine, has_cpu_vllm, held_gpu_memory, memory_beside_others, this_machine

CPU_STALENESS = 3
QUICK_STALENESS = 7
QUICK_BATCH = 256
QUICK_WORK = 4e10
"""Up to this product of a model's parameters and a row's tokens, a call with `QUICK_BATCH` rows ends within minutes."""
ROOMY_MEMORY = 15 * GIB
"""A machine with this much memory can spare a second GiB for the KV cache."""
MIN_MICRO_BATCH = 256
TIMED_PARAMETERS = 5e8
"""The size of model for which the default time limits are enough on a slow CPU."""
ADAPTER_RATE_FACTOR = 10
"""An adapter needs about this many times the learning rate of full fine-tuning."""

Placement = tuple[str, LayoutKeys]

_DEFAULT_MODELS = (DEFAULT_MODEL, SMALL_MODEL, GPU_MODEL)
_SMALL_ADAPTER: LayoutKeys = {"learner.lora.rank": 16}
_SHORT_EVALUATION = {
    "eval.ifeval_rows": 0,
    "eval.ifeval_max_new_tokens": 192,
    "eval.general_rows": 24,
    "eval.general_max_new_tokens": 128,
}


def usable_machine(config: Config | None = None) -> Machine:
    """Returns this machine with the GPU memory that is in use, or without GPUs if vLLM is the build for CPUs.

    If a teacher of `config` is served on this machine, the main memory is what other programs leave. Otherwise it is
    the whole, so that a command chooses the same values each time.
    """
    machine = this_machine()
    if config and any(teacher.is_served_here for teacher in config.plan.teachers):
        machine = replace(machine, memory=memory_beside_others())
    if has_cpu_vllm() or not machine.gpus:
        return Machine(machine.memory)
    return replace(machine, held=held_gpu_memory())


def choose_placement(
    chooser: Chooser,
    profile: InputProfile,
    machine: Machine,
    scope: Scope = Scope.ALL,
    *,
    suggests_model: bool = True,
    planned: Config | None = None,
) -> None:
    """Chooses the fastest assignment of rollout, teacher and learner to the machine's devices that fits in memory.

    If none fits, it takes the closest and says what is missing. The run's memory check then refuses a run that cannot
    fit at all. If the user has set any role's `num_gpus`, the roles stay where they are.

    Args:
        scope: the parts of the run that will be done.
        suggests_model: name a larger model that the GPUs have room for, if the run trains a default model.
        planned: the config with provisional values for the keys that are chosen after the devices.
    """
    config = chooser.config
    adapter = dict(_SMALL_ADAPTER)
    if config.distill.damping.rank and profile.mlp_outputs and "learner.lora.rank" in config.run.auto:
        adapter["learner.lora.target_modules"] = list(profile.mlp_outputs)
    search = LayoutSearch(deepcopy(planned or config), profile.folder, machine, adapter, scope, chooser.compares)
    if not _places_roles(config):
        _complete_given_layout(chooser, search)
    elif machine.gpus:
        _place_on_gpus(chooser, search, search.best())
        if suggests_model and Scope.TRAIN in scope and split_revision(config.model.path)[0] in _DEFAULT_MODELS:
            _suggest_model(chooser, search, profile.parameters)
    else:
        if not machine.nodes and has_cpu_vllm() and this_machine().gpus:
            chooser.lines.append(f"The GPU is unused, since the CPU build of vLLM is installed: {gpu_build_advice()}")
        _place_on_cpus(chooser, search)
    if not config.rollout.num_gpus:
        _fill_cpu_engine(chooser, profile, machine)
        _lengthen_timeouts(chooser, profile.parameters)
        chooser.propose(_SHORT_EVALUATION, "A CPU generates slowly, so the evaluation is short")
        choose_kv_cache(chooser, profile.folder, config.model.context or profile.context)


def choose_gpus(chooser: Chooser, folder: str, machine: Machine, scope: Scope) -> None:
    """Places the roles of a method's preset on the GPUs, if there are any, and leaves what is trained as it is.

    Raises:
        ConfigError: if the weights and the optimizer's states alone have no room in any layout.
    """
    search = LayoutSearch(deepcopy(chooser.config), folder, machine, _SMALL_ADAPTER, scope, chooser.compares)
    if not _places_roles(chooser.config):
        _complete_given_layout(chooser, search)
    elif machine.gpus:
        layout = search.best()
        if not layout.fits and Scope.TRAIN in scope:
            try:
                check_memory(layout.config, folder, teacher_folder(layout.config, folder), machine)
            except ConfigError as error:
                raise ConfigError(f"model.path={search.config.model.path}: {_shortage(search, layout)}") from error
        _place_on_gpus(chooser, search, layout)


def _places_roles(config: Config) -> bool:
    """Returns whether neither the user nor the preset has given a role its GPUs."""
    return {"rollout.num_gpus", "teacher.num_gpus", "learner.num_gpus"} <= set(config.run.auto)


def _complete_given_layout(chooser: Chooser, search: LayoutSearch) -> None:
    """Proposes the ZeRO stage, the staleness, the precision and vLLM's share for roles that have their GPUs."""
    config = chooser.config
    values = staleness(config) if config.rollout.num_gpus else {}
    if config.learner.num_gpus:
        values["learner.zero_stage"] = fastest_zero_stage(config.learner.num_workers, config.learner.offload)
    if search.machine.gpus and config.rollout.num_gpus:
        values = search.complete(values).values
    chooser.propose(values, "The roles keep the GPUs that they were given")


def choose_kv_cache(chooser: Chooser, folder: str, context: int) -> None:
    """Proposes a larger KV cache for an engine on a CPU, if it would not hold two sequences of `context` tokens."""
    needed = math.ceil(model_size(chooser.config, folder).cache_bytes(2 * context) / GIB)
    if needed > chooser.config.rollout.kv_cache_gib:
        chooser.propose({"rollout.kv_cache_gib": float(needed)}, "The KV cache shall hold two whole contexts")


def _lengthen_timeouts(chooser: Chooser, parameters: int) -> None:
    """Proposes time limits in proportion to a large model's size, for a run on a CPU."""
    if (factor := round(parameters / TIMED_PARAMETERS)) > 1:
        keys = ("rollout.timeout", "teacher.timeout", "learner.timeout", "sync.timeout")
        values = {key: factor * attrgetter(key)(chooser.config) for key in keys}
        chooser.propose(values, "A CPU takes long for a model of this size")


def _fill_cpu_engine(chooser: Chooser, profile: InputProfile, machine: Machine) -> None:
    """Proposes large calls of the engine, since a CPU reads all weights for each token of even a single prompt."""
    config = chooser.config
    is_quick = 0 < profile.parameters * (profile.train.longest_prompt + profile.train.usual_answer) <= QUICK_WORK
    if config.plan.needs_rollouts and not config.plan.takes_turns:
        staleness = QUICK_STALENESS if is_quick else CPU_STALENESS
        chooser.propose({"sync.max_staleness": staleness}, "A CPU samples several steps faster in one call")
    batches: dict[str, object] = {}
    if is_quick and (config.target is Target.gold or profile.kind is AnswerKind.facts):  # Prose has long prompts.
        batches["refine.batch"] = QUICK_BATCH
    if is_quick and machine.memory >= ROOMY_MEMORY:
        batches |= {"eval.batch": QUICK_BATCH, "rollout.kv_cache_gib": 2.0}
    chooser.propose(batches, "Short rows are answered in large batches")


def _place_on_gpus(chooser: Chooser, search: LayoutSearch, layout: RatedLayout) -> None:
    if not layout.fits:
        chooser.lines.append(_shortage(search, layout))
    stale = staleness(layout.config) if layout.config.learner.num_gpus else {}
    devices = {key: value for key, value in layout.values.items() if key not in stale}
    chooser.propose(devices, _reason(search, layout) if layout.fits else "This layout comes closest")
    chooser.propose(stale, "A GPU samples several steps in about the time of one")


def _reason(search: LayoutSearch, layout: RatedLayout) -> str:
    """Describes a layout that fits."""
    config = layout.config
    machine = search.machine
    if not config.learner.num_gpus:
        return "The GPUs have room to run the model, but not to train it"
    if config.learner.num_gpus == 1:
        whose = "the cluster's " if machine.nodes else ""
        used = gpus_needed(stage2(config.plan))
        reason = f"Of {whose}{len(machine.gpus)} GPUs, the run uses {used} and trains on {config.learner.num_workers}"
    else:
        gpu = f"one GPU of {machine.gpus[0] / GIB:.0f} GiB"
        reason = f"The roles take turns on {gpu}" if config.plan.takes_turns else f"All roles fit on {gpu}"
    if config.learner.lora != search.config.learner.lora:
        base = " on quantised weights" if config.plan.trains_on_quantised else ""
        reason += f", with an adapter{base}, since nothing larger fits"
    if config.learner.offload != search.config.learner.offload:
        reason += ", with the optimizer in main memory"
    return reason


def _shortage(search: LayoutSearch, closest: RatedLayout) -> str:
    """Says which memory is missing for the layout that comes closest, and which adapter or model would fit."""
    line = f"No layout has enough room: {closest.tightest}"
    if (held := max(search.machine.held, default=0)) >= GIB / 4:
        line += f" (other programs hold {held / GIB:.1f} GiB of a GPU)"
    if keys := _fitting_adapter(search):
        return f"{line}; train an adapter with {keys}, or take a smaller model or a larger machine"
    if names := [name for name, _ in fitting_models(search)]:
        return f"{line}; a model of the size of model.path={names[-1]} would fit"
    return f"{line}; take a smaller model than {OPEN_MODELS[0].name}, or a larger machine"


def _fitting_adapter(search: LayoutSearch) -> str | None:
    """Returns the keys of an adapter that would fit, if the preset does not choose one by itself."""
    config = search.config
    keys = ["learner.lora.base", *(["learner.lora.rank"] if not config.learner.lora.rank else [])]
    if "learner.lora.base" in config.run.auto:
        return None
    layout = replace(search, config=replace(config, run=replace(config.run, auto=[*config.run.auto, *keys]))).best()
    if not layout.fits:
        return None
    values = {key: layout.values[key] for key in reversed(keys) if key in layout.values}
    if "learner.lora.rank" in values:
        values["learner.lr"] = float(f"{ADAPTER_RATE_FACTOR * config.learner.lr:.2g}")
    return " ".join(assigned(key, shown(value)) for key, value in values.items())


def _suggest_model(chooser: Chooser, search: LayoutSearch, parameters: int) -> None:
    """Names the largest open model that fits without a smaller adapter, or else the smallest that fits with one.

    It is named only if it has at least twice the `parameters` of the run's model.
    """
    suggested = None
    for name, layout in fitting_models(search):
        if suggested and layout.config.learner.lora != search.config.learner.lora:
            break
        suggested = name
    if any(model.name == suggested and model.parameters >= 2 * parameters for model in OPEN_MODELS):
        chooser.lines.append(f"A larger model fits here too: model.path={suggested}")


def _place_on_cpus(chooser: Chooser, search: LayoutSearch) -> None:
    folder, machine = search.folder, search.machine
    no_gpu = "The cluster has no GPU for vLLM" if machine.nodes else "There is no GPU for vLLM"
    layouts: list[Placement] = [
        (f"{no_gpu}, and the training fits into memory", {"learner.num_gpus": 0.0}),
        (f"{no_gpu}, and memory has room for a small adapter only", search.adapter),
    ]
    allowed = [layout for layout in layouts if not contradicts_user(_applied(search.config, layout))] or layouts[:1]
    usable = Machine(int(USABLE_HOST_SHARE * machine.memory))
    teacher = teacher_folder(chooser.config, folder)
    for layout in allowed:
        config = _applied(search.config, layout)
        trainings = [config]
        # Baselines and the other methods of a comparison are not damped, so they train all weights.
        if config.distill.damping.rank and (config.run.baselines or chooser.compares):
            trainings.append(replace(config, distill=settings.as_named(config.distill)))
        needed = max(make_plan(each, folder, teacher, usable, passes=False).devices[-1].sum() for each in trainings)
        if needed <= usable.memory:
            _apply(chooser, layout)
            _fit_micro_batches(chooser, folder, usable.memory - needed)
            return
    chooser.lines.append(
        f"{no_gpu}, and memory is short: the training needs {needed / GIB:.1f} GiB, and {usable.memory / GIB:.1f} are "
        f"usable; take a model of less than {usable.memory / needed:.0%} of this size, or a larger machine"
    )
    _apply(chooser, ("This training comes closest", allowed[-1][1]))
    _fit_micro_batches(chooser, folder, 0)


def _fit_micro_batches(chooser: Chooser, folder: str, room: int) -> None:
    """Proposes smaller micro-batches if their activations would take more than `room` bytes on a CPU."""
    config = chooser.config
    size = model_size(config, folder)
    length = row_tokens(config.plan, size.context)
    usual = tokens = config.learner.planned_tokens
    while tokens > MIN_MICRO_BATCH and learner_workspace(config, size, tokens, length, fuses_attention=True) > room:
        tokens //= 2
    if tokens < usual:
        chooser.propose({"learner.max_tokens_per_microbatch": tokens}, "Memory has no room for larger passes")


def _apply(chooser: Chooser, layout: Placement) -> None:
    reason, values = layout
    chooser.propose(values, reason)
    chooser.propose({"model.dtype": settings.device_dtype(chooser.config)}, "The fastest precision of these devices")
    learner = chooser.config.learner
    if learner.num_workers == 1 and not learner.offload and chooser.config.model.dtype is Dtype.float32:
        chooser.propose({"learner.zero_stage": 0}, "A single learner in float32 has nothing to shard")


def _applied(config: Config, layout: Placement) -> Config:
    chooser = Chooser(deepcopy(config))
    _apply(chooser, layout)
    return chooser.config
