"""Loads and checks the student model, and wraps it in a DeepSpeed engine."""

import logging
from collections.abc import Callable
from copy import deepcopy
from functools import partial
from typing import Any
from unittest.mock import patch

import torch
from pydantic import ValidationError

from actors.distill.optimizer import make_optimizer
from raft_ray import models
from raft_ray.config import Offload, TrainingPlan
from raft_ray.config.library_options import refused_option, with_options
from raft_ray.distill.pass_sizes import measure_costs
from raft_ray.distill.student import Student, as_trained, beneath_adapter, training_dtype
from raft_ray.errors import ConfigError, ModelError, first_line
from raft_ray.models.damped_adapter import Bases, set_bases
from raft_ray.models.devices import free_bytes
from raft_ray.models.fused_layers import fuse_layers, try_fusing
from raft_ray.models.half_storage import convert_the_rest
from raft_ray.models.head import Head
from raft_ray.models.loading import try_prefix_trees
from raft_ray.models.rounding import Noise, dither
from raft_ray.planning.learner_memory import BUCKET
from raft_ray.planning.model_sizes import model_size
from raft_ray.system.timeline import timed

_TRIAL_BYTES = 2**32
"""The GPU memory that the model's checks and trials need beside its weights."""


def load_student(plan: TrainingPlan, folder: str, checked: bool = True, *, on_host: bool = False) -> Any:
    """Loads the student model for training, with its adapter if it has one, onto the learner's GPU if it fits there.

    Args:
        checked: run the forward passes that check the model. One process per training does so.
        on_host: leave the model in host memory, since this process's GPU is another role's.

    Raises:
        ModelError: if the model cannot be loaded or fails a check.
    """
    learner, dtype, adapter = plan.learner, training_dtype(plan), models.split(folder)[1]
    name = beneath_adapter(plan.learner, folder)
    model = models.load_model(
        name,
        plan.model,
        dtype,
        dropout=learner.dropout,
        base=learner.lora.base,
        checked=False,
        frozen_on_cpu=plan.keeps_files_mapped,
        devices=[_gpu()] if not on_host and _loads_onto_gpu(plan, folder) else (),
    )
    if checked:
        _check(model, name, plan)
    as_trained(model, plan, adapter)
    if plan.keeps_files_mapped and dtype is torch.float32:
        convert_the_rest(model)  # peft gives an adapter the dtype of the weight beneath it.
    return model


def _gpu() -> torch.device:
    return torch.device("cuda", torch.cuda.current_device())


def _loads_onto_gpu(plan: TrainingPlan, folder: str) -> bool:
    """Returns whether the learner has a GPU with room for the whole model, which under ZeRO-3 it may not have."""
    if not (plan.learner.num_gpus and torch.cuda.is_available()) or plan.trains_on_quantised:
        return False  # A quantised model is loaded there in any case.
    return plan.learner.zero_stage < 3 or model_size(plan, folder).weight_bytes + _TRIAL_BYTES <= free_bytes(_gpu())


def _check(model: Any, name: str, plan: TrainingPlan) -> None:
    """Checks the model where it is. A GPU's kernels may add up in another order each time, so the CPU has the last
    word."""
    try:
        models.check_model(model, name, plan.learner.dropout)
    except (ModelError, torch.OutOfMemoryError) as error:
        if (device := model.device).type == "cpu" or plan.trains_on_quantised:
            raise
        logging.warning("the model's checks are repeated on the CPU: %s", error)
        models.check_model(model.cpu().eval(), name, plan.learner.dropout)
        model.to(device)


@timed("fuses the layers and measures their memory")
def _prepare_for_gpu(student: Student, plan: TrainingPlan, notify: Callable[[str], None]) -> None:
    """Fuses the model's layers where that helps, and measures the memory that its passes take."""
    model, liger = student.model, plan.learner.liger
    is_on_gpu = model.device.type == "cuda"
    if not is_on_gpu:  # The fused kernels cannot run there, and the costs without them err on the large side.
        student.costs = measure_costs(model)
    if liger and not fuse_layers(model, _gpu()):
        kind = model.config.model_type
        raise ModelError(f"learner.liger=true: liger-kernel has no kernels for {kind}; set learner.liger=false")
    if liger is None:
        try_fusing(model, _gpu(), notify)
    if is_on_gpu:
        student.costs = measure_costs(model)
    logging.info("the passes take %s", student.costs)


def bind_device() -> None:
    """Binds each rank to its GPU in NCCL with an all-reduce, which must be the first collective.

    With a barrier first, NCCL would guess the GPU from the global rank, and ranks split unevenly over nodes (3 + 5)
    would deadlock at the first tensor.
    """
    if torch.cuda.is_available() and torch.distributed.get_backend() == "nccl":
        torch.distributed.all_reduce(torch.zeros(1, device="cuda"))


def make_engine(
    plan: TrainingPlan,
    folder: str,
    universal: bool = False,
    checked: bool = True,
    bases: Bases | None = None,
    notify: Callable[[str], None] = logging.warning,
) -> Any:
    """Loads the student and returns its DeepSpeed engine, with the config's ZeRO stage, precision and optimizer.

    Args:
        universal: the engine loads DeepSpeed's universal checkpoints (`Checkpoints.universal`).
        checked: as for `load_student`.
        bases: the bases of `distill.damping`, if that is on.
        notify: tells the user about a fallback.
    """
    import deepspeed

    from actors.distill.master_weights import MasterWeights

    learner = plan.learner
    on_gpu = learner.num_gpus > 0
    # Otherwise DeepSpeed tests a compiler on all its ops and builds an inference op, for half a minute or more.
    deepspeed.ops.__compatible_ops__ = {}
    deepspeed.init_distributed(dist_backend="nccl" if on_gpu else "gloo", verbose=False)
    half = training_dtype(plan) is torch.bfloat16
    # DeepSpeed clips plain float32 too, but tells nobody the norm.
    plain = not half and learner.zero_stage == 0
    model = load_student(plan, folder, checked)
    set_bases(model, bases or {})
    may_read_trees = learner.share_prompt is not False and not (on_gpu and learner.dropout)
    reads_trees = may_read_trees and try_prefix_trees(model, on_gpu=on_gpu)
    logging.info("rows are laid out as %s", "prefix trees" if reads_trees else "padded sequences")
    if on_gpu and half and may_read_trees and not reads_trees:
        notify("rows are padded, which is slower, since the model or the GPU has failed the trial of prefix trees")
    trained = sum(parameter.numel() for parameter in model.parameters() if parameter.requires_grad)
    on_host = {"device": "cpu", "pin_memory": on_gpu}
    # Stage 2 then reduces one bucket while the backward pass fills a second. Stage 3 overlaps by default.
    buckets = 2 if learner.zero_stage == 2 and torch.distributed.get_world_size() > 1 else 1
    settings = {
        "train_micro_batch_size_per_gpu": 1,
        # We say when a step is complete: a step's micro-batches differ in number.
        "managed_gradient_accumulation": False,
        "gradient_clipping": 0.0 if plain else learner.grad_clip,
        "bf16": {"enabled": half},
        # Without ZeRO, DeepSpeed accepts only the model's precision. `MasterWeights` has its own accumulators.
        "data_types": {"grad_accum_dtype": "bf16" if half and learner.zero_stage == 0 else "fp32"},
        "zero_optimization": {
            "stage": learner.zero_stage,
            # DeepSpeed takes a whole bucket of memory on a GPU, however few gradients there are.
            "reduce_bucket_size": min(trained, BUCKET) // buckets,
            "overlap_comm": buckets > 1 or learner.zero_stage == 3,
            "offload_optimizer": on_host if Offload.optimizer in learner.offload else None,
            "offload_param": on_host if Offload.parameters in learner.offload else None,
        },
        "zero_allow_untested_optimizer": True,
        # PyTorch's AdamW takes fused steps on the CPU as well, and DeepSpeed's own would have to be compiled.
        "zero_force_ds_cpu_optimizer": False,
        "checkpoint": {"load_universal": universal},
        "steps_per_print": 10**9,
    }
    if learner.deepspeed:
        settings = with_options(settings, learner.deepspeed)
        _check_settings(settings)
    model.train()
    student = Student(
        model, plan.objective.temperature, plan.objective.loss, offloads=Offload.activations in learner.offload
    )
    if on_gpu:
        _prepare_for_gpu(student, plan, notify)
    student.register_state_dict_post_hook(_without_frozen)
    optimizer = make_optimizer(learner, student.parameters())
    if plain:
        optimizer.register_step_pre_hook(partial(_clip, learner.grad_clip))
    if learner.zero_stage == 3:
        # The losses use the head outside its own module: ZeRO must gather it for the student's whole forward.
        head = Head.of(model)
        for parameter in (head.weight, head.bias):
            if parameter is not None:
                deepspeed.zero.register_external_parameter(student, parameter)
        if half:  # DeepSpeed converts no parameter that is sharded already, such as an adapter's.
            for parameter in student.parameters():
                parameter.data = parameter.bfloat16()
        # Tensor by tensor: by itself DeepSpeed first moves the whole model to each GPU, which may not hold it.
        deepspeed.zero.Init(module=student, config_dict_or_path=settings)
    with timed("starts DeepSpeed"), patch("deepspeed.runtime.engine.FP16_UnfusedOptimizer", MasterWeights):
        engine, *_ = deepspeed.initialize(model=student, optimizer=optimizer, config=settings)
    if learner.zero_stage == 0 and torch.distributed.get_world_size() == 1:
        engine.enable_backward_allreduce = False  # It would copy all gradients twice, to add nothing to them.
    for buffer in student.buffers():  # DeepSpeed does not move the buffers of a sharded model.
        buffer.data = buffer.to(engine.device)
    if half and learner.zero_stage > 0:
        dither_masters(student, learner.zero_stage)
    return engine


def _check_settings(settings: dict[str, Any]) -> None:
    """Raises `ConfigError` if DeepSpeed refuses the settings that include `learner.deepspeed`."""
    from deepspeed import DeepSpeedConfig

    try:
        DeepSpeedConfig(deepcopy(settings))
    except ValidationError as error:
        said = refused_option(error)
        raise ConfigError(f"learner.deepspeed: DeepSpeed refuses {said}; correct that option") from error
    except Exception as error:  # DeepSpeed also refuses by assertions and by errors of its own.
        raise ConfigError(f"learner.deepspeed: DeepSpeed refuses it: {first_line(error)}; correct that") from error


def dither_masters(student: Student, zero_stage: int) -> None:
    """Adds noise to the master weights, which are the float32 copies of the weights that DeepSpeed's optimizer updates.

    Each master starts anywhere among the numbers that round to its bfloat16 weight.

    The model stays the same, bit for bit. Started on the weight itself, a master takes many steps to change it; the
    optimizer sees no effect meanwhile and goes too far, which shows as drift (DESIGN.md, "Half precision").
    """
    from deepspeed.utils import safe_get_local_fp32_param, safe_set_full_fp32_param, safe_set_local_fp32_param

    for parameter in (each for each in student.parameters() if each.requires_grad):
        if zero_stage < 3:
            safe_set_full_fp32_param(parameter, dither(parameter.detach().float(), parameter.dtype, Noise.training))
        else:
            part = safe_get_local_fp32_param(parameter).detach()
            start = torch.distributed.get_rank() * len(part)
            safe_set_local_fp32_param(parameter, dither(part, parameter.dtype, Noise.training, start))


def _without_frozen(student: Student, state: dict[str, Any], prefix: str, _: Any) -> None:
    """Removes frozen parameters from a state dict. DeepSpeed would keep tied tensors' aliases and quantisation
    scales."""
    trained = {name for name, parameter in student.named_parameters() if parameter.requires_grad}
    kept = trained.union(name for name, _ in student.named_buffers())
    for name in [name for name in state if name.removeprefix(prefix) not in kept]:
        del state[name]


def _clip(most: float, optimizer: torch.optim.Optimizer, *_: Any) -> None:
    """Clips the reduced gradients to the norm `most`, and stores their norm where DeepSpeed reads it.

    Non-finite gradients skip the update, as with ZeRO.
    """
    parameters = [parameter for group in optimizer.param_groups for parameter in group["params"]]
    norm = torch.nn.utils.clip_grad_norm_(parameters, most)
    if not norm.isfinite():
        optimizer.zero_grad()
    optimizer._global_grad_norm = norm  # type: ignore[attr-defined]
