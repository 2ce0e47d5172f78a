"""What the fork server and its templates import and prepare, so that no worker has to."""

import ctypes
import gc
import importlib
import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import wraps
from typing import Any

from actors.runtime.ray_internals import PRELOADED_MODULES

_IMPORT_ENVIRONMENT = {
    "ARROW_DEFAULT_MEMORY_POOL": "system",
    "HF_HUB_DISABLE_PROGRESS_BARS": "1",
    "OPENBLAS_NUM_THREADS": "1",
    "TOKENIZERS_PARALLELISM": "false",
}
"""Variables that libraries read on import. Threads that a library starts then would be lost in a fork."""
_CPU_ENVIRONMENT = {
    "TORCH_COMPILE_DISABLE": "1",
    "VLLM_CPU_OMP_THREADS_BIND": "nobind",
    "VLLM_ENABLE_V1_MULTIPROCESSING": "0",
    "VLLM_LOGGING_LEVEL": "WARNING",
    "VLLM_NO_USAGE_STATS": "1",
}
_CUDA_NOT_INITIALIZED = 3
"""The error code with which the CUDA driver answers every call before `cuInit`."""

_WITHOUT_RAY = (
    "datasets",
    "deepspeed",
    "pyarrow.parquet",
    "raft_ray.distill.student",
    "raft_ray.models.loading",
    "raft_ray.refine.refiner",
    "nltk",
    "peft",
    "pydantic.v1",
    "raft_ray.checks.preflight",
    "torch.utils.tensorboard",
    "transformers.models.llama.modeling_llama",
)
_ON_CPU = (
    "vllm.v1.worker.cpu_worker",
    "vllm.entrypoints.llm",
    "compressed_tensors",
    "deepspeed.module_inject.auto_ep_layer",
    "vllm.distributed.elastic_ep.elastic_execute",
    "vllm.entrypoints.launchers.cli_args",
    "vllm.model_executor.layers.quantization.online.base",
    "vllm.v1.attention.backends.cpu_attn",
    "vllm.v1.core.sched.scheduler",
)
_WITH_RAY = (
    "ray.data",
    "ray.train.torch",
    "ray.util.state",
    "actors.run",
    "ray.dag.compiled_dag_node",
    *PRELOADED_MODULES,
    "ray.tune",
)


def import_environment(given: dict[str, str], *, for_gpus: bool) -> dict[str, str]:
    """Returns the environment variables `given`, with those under which the libraries are safe to import and fork."""
    if for_gpus:  # NVML answers whether there is a GPU without initialising CUDA.
        return _IMPORT_ENVIRONMENT | given | {"DS_ACCELERATOR": "cuda", "PYTORCH_NVML_BASED_CUDA_CHECK": "1"}
    return _IMPORT_ENVIRONMENT | _CPU_ENVIRONMENT | given | {"DS_ACCELERATOR": "cpu", "CUDA_VISIBLE_DEVICES": ""}


def has_initialised_cuda() -> bool:
    """Returns whether any library has initialised CUDA in this process, whose forks could then use no GPU."""
    try:
        driver = ctypes.CDLL("libcuda.so.1", mode=os.RTLD_NOLOAD)
    except OSError:
        return False
    return bool(driver.cuDeviceGetCount(ctypes.byref(ctypes.c_int())) != _CUDA_NOT_INITIALIZED)


def _import_all(names: Iterable[str]) -> None:
    for name in names:
        with suppress(ImportError):  # Some are optional. A worker that needs a missing one reports it.
            importlib.import_module(name)


def import_libraries(*, for_gpus: bool) -> None:
    """Imports torch, vLLM, DeepSpeed and other slow libraries, so that workers forked from this process have them.

    Ray is left out, because its core reads its environment variables on import. With GPUs vLLM is left out too, since
    its modules ask the GPU what it can do.
    """
    import torch

    torch.set_num_threads(1)  # A fork of a process that has started OpenMP's threads would wait for them for ever.
    # vLLM would import it for engines on several GPUs.
    sys.modules["ray"] = None  # type: ignore[assignment]
    _import_all(_WITHOUT_RAY if for_gpus else (*_WITHOUT_RAY, *_ON_CPU))
    del sys.modules["ray"]
    _fill_tables()
    if not for_gpus:
        with suppress(ImportError):
            quicken_engines()


def _fill_tables() -> None:
    """Builds the lookup tables that transformers and torch would otherwise build on first use in every worker."""
    from torch._dynamo.trace_rules import get_torch_obj_rule_map
    from transformers.conversion_mapping import get_checkpoint_conversion_mapping

    get_checkpoint_conversion_mapping("llama")
    get_torch_obj_rule_map()


def quicken_engines() -> None:
    """Does slow vLLM set-up once, saving seconds for each vLLM engine in this process and its forks.

    It registers kernels, configures logging, and exempts existing objects from the garbage collection at shutdown.
    """
    from vllm.config.logging import LoggingConfig
    from vllm.logger import configure_logging_if_needed
    from vllm.platforms import current_platform

    configure_logging_if_needed(LoggingConfig())
    current_platform.register_triton_kernel_overrides()
    type(current_platform).register_triton_kernel_overrides = classmethod(lambda cls: None)  # type: ignore[assignment]
    gc.freeze()
    gc.unfreeze = lambda: None


def import_ray(*, for_gpus: bool) -> None:
    """Imports Ray and our actor classes in a way that is safe to fork.

    Ray's core draws ids with a generator that is seeded at its first use, so it must not be used before the fork: two
    workers would give different objects the same ids. Only classes of actors are given one when they are imported.
    """
    import ray.actor

    class ActorClassID(ray.ActorClassID):
        @classmethod
        def from_random(cls) -> Any:
            return ray.ActorClassID(os.urandom(cls.size()))

    vars(ray.actor)["ActorClassID"] = ActorClassID
    _import_all(_WITH_RAY if for_gpus else (*_WITH_RAY, "actors.engine.weight_engines"))
    vars(ray.actor)["ActorClassID"] = ray.ActorClassID
    quicken_exports()


def quicken_exports() -> None:
    """Disables Ray's check for actor classes exported twice, which disassembles each class only to print a warning."""
    from actors.runtime.ray_internals import FunctionActorManager

    usual = FunctionActorManager.compute_collision_identifier
    FunctionActorManager.compute_collision_identifier = wraps(usual)(lambda *_: b"")
