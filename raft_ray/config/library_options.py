"""Passes the user's options on to vLLM and DeepSpeed (`rollout.vllm`, `learner.deepspeed`).

An option is refused if the memory plan, the weight sync or the checkpoints rely on the value that raft-ray gives it.
"""

from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any

from pydantic import ValidationError

from raft_ray.config import Config
from raft_ray.config.references import leaves

_RESERVED: dict[str, dict[str, str | None]] = {
    "rollout.vllm": {
        "model tokenizer": "model.path",
        "revision tokenizer_revision": "model.revision",
        "dtype": "model.dtype",
        "max_model_len": "model.context",
        "trust_remote_code": "model.trust_remote_code",
        "load_format": "model.allow_pickle",
        "tensor_parallel_size": "rollout.tensor_parallel",
        "data_parallel_size": "rollout.actors",
        "gpu_memory_utilization": "rollout.gpu_memory_utilization",
        "kv_cache_memory_bytes": "rollout.kv_cache_gib",
        "enable_sleep_mode": "rollout.sleep_mode",
        "seed": "run.seed",
        "weight_transfer_config worker_extension_cls": "sync.backend",
        "enable_lora max_lora_rank lora_target_modules": "sync.adapter",
        "hf_token": "the environment variable HF_TOKEN",
        "pipeline_parallel_size distributed_executor_backend async_scheduling hf_overrides config_format": None,
        "tokenizer_mode generation_config override_generation_config max_logprobs logprobs_mode": None,
    },
    "learner.deepspeed": {
        "train_batch_size": "learner.global_batch_size",
        "train_micro_batch_size_per_gpu gradient_accumulation_steps": "learner.max_tokens_per_microbatch",
        "gradient_clipping": "learner.grad_clip",
        "optimizer": "learner.optimizer",
        "scheduler": "learner.schedule",
        "bf16.enabled bfloat16 fp16 amp torch_autocast": "model.dtype",
        "zero_optimization.stage": "learner.zero_stage",
        "zero_optimization.offload_optimizer.device zero_optimization.offload_param.device": "learner.offload",
        "managed_gradient_accumulation checkpoint.load_universal": None,
    },
}
"""For each key, the options that it refuses, and what sets them instead, if anything does."""


def reserved_options(config: Config) -> Iterator[str]:
    """Yields an error message for each option of vLLM or DeepSpeed that the user may not set."""
    for key, reserved in _RESERVED.items():
        given = [".".join(map(str, path)) for path, _ in leaves(attrgetter(key)(config))]
        for names, instead in reserved.items():
            fix = f"leave it out, and set {instead}" if instead else "leave it out"
            for name in names.split():
                if any(f"{option}.".startswith(f"{name}.") for option in given):
                    yield f"{key}.{name}: the run sets this option itself; {fix}"


def with_options(ours: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options `ours` with the user's laid over them, at any depth.

    Example:
        >>> with_options({"zero": {"stage": 2, "overlap": True}}, {"zero": {"overlap": False}})
        {'zero': {'stage': 2, 'overlap': False}}
    """
    merged = dict(ours)
    for name, value in given.items():
        are_mappings = isinstance(value, Mapping) and isinstance(ours.get(name), Mapping)
        merged[name] = with_options(ours[name], value) if are_mappings else value
    return merged


def refused_option(error: ValidationError) -> str:
    """Returns the name of the first option that vLLM or DeepSpeed has refused, with the library's reason."""
    first = error.errors()[0]
    return ": ".join(map(str, (*first["loc"], first["msg"])))
