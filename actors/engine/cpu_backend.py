"""Patches to vLLM's CPU back end that make it match the learner's results and start faster."""

import logging
import platform
from functools import cache
from typing import Any

from actors.runtime.freed_memory import release_freed_memory
from raft_ray.config import Dtype


@cache
def heed_routing_biases() -> None:
    """Patches vLLM's CPU mixture-of-experts router to apply its expert-selection biases, in engines created later.

    vLLM 0.32 applies them only to grouped experts: it drops ERNIE's biases and fails on MiniMax's. The patch puts all
    experts in one group.
    """
    from vllm.model_executor.layers.fused_moe.router.cpu_router import CPURouter

    make = CPURouter.__init__

    def grouped(router: Any, *arguments: Any, **keys: Any) -> None:
        make(router, *arguments, **keys)
        plain = router.custom_routing_function is None and router.scoring_func in ("softmax", "sigmoid")
        if plain and router.e_score_correction_bias is not None and not router.use_grouped_topk:
            router.use_grouped_topk, router.num_expert_group, router.topk_group = True, 1, 1

    setattr(CPURouter, "__init__", grouped)  # noqa: B010


@cache
def fuse_norms() -> None:
    """Makes this process's later engines add the residual and normalise in one kernel. Without compilation, vLLM takes
    a dozen small operations for that, which cost a small model a tenth of each token's time."""
    import torch
    from vllm.model_executor.layers.layernorm import RMSNorm

    def forward_cpu(norm: Any, x: Any, residual: Any = None) -> Any:
        is_plain = type(norm) is RMSNorm and norm.has_weight and norm.variance_size_override is None
        if residual is None or not (is_plain and _suit_kernel(x, residual, norm.weight)):
            return norm.forward_native(x) if residual is None else norm.forward_native(x, residual)
        # The kernel writes to its inputs, which a model may still use.
        x, residual = x.clone(), residual.clone()
        torch.ops._C.fused_add_rms_norm(x, residual, norm.weight.data, norm.variance_epsilon)
        return x, residual

    setattr(RMSNorm, "forward_cpu", forward_cpu)  # noqa: B010


def _suit_kernel(x: Any, residual: Any, weight: Any) -> bool:
    """Returns whether vLLM's fused add-and-RMSNorm CPU kernel can take the tensors.

    They must have one dtype. `x` and `residual` must be contiguous and of one shape, with a last dimension that is a
    multiple of 16, so that it fills whole vector registers.
    """
    is_alike = x.dtype == residual.dtype == weight.dtype and x.shape == residual.shape
    return bool(is_alike and x.shape[-1] % 16 == 0 and x.is_contiguous() and residual.is_contiguous())


@cache
def keep_half_weights() -> None:
    """Makes this process's later engines keep a float32 layer's weight in half precision, if that loses nothing.

    The products stay in float32 (`raft_ray.models.half_storage`). A layer that training has changed keeps all its bits.
    """
    import torch
    from vllm.model_executor.layers import utils

    from raft_ray.models.half_storage import HALF, float32_linear

    pack = utils.dispatch_cpu_unquantized_gemm

    def dispatch(layer: Any, remove_weight: bool) -> None:
        weight = layer.weight.data
        is_plain = remove_weight and weight.ndim == 2 and weight.dtype is torch.float32 and not weight.is_meta
        for half in (weight.to(dtype) for dtype in HALF if is_plain):
            if torch.equal(half.float(), weight):
                layer.cpu_linear = lambda inputs, _, bias, kept=half: float32_linear(inputs, kept, bias)
                layer.weight = torch.nn.Parameter(weight.new_empty(0), requires_grad=False)
                return
        pack(layer, remove_weight)

    setattr(utils, "dispatch_cpu_unquantized_gemm", dispatch)  # noqa: B010


def release_unpacked_weights() -> None:
    """Makes this process's later engines return the memory of each weight that they have packed for their kernels."""
    from vllm.model_executor.layers import utils

    pack = utils.dispatch_cpu_unquantized_gemm

    def dispatch(layer: Any, remove_weight: bool) -> None:
        release_freed_memory()
        pack(layer, remove_weight)

    setattr(utils, "dispatch_cpu_unquantized_gemm", dispatch)  # noqa: B010


def smallest_block(dtype: Dtype, workers: int) -> int:
    """Returns the fewest tokens that a block of the KV cache can have, and makes this process's vLLM accept that size.

    Prompts share whole blocks only, and a chat template's opening is often shorter than the 32 tokens that vLLM asks
    for. On x86 it also has a kernel for blocks of 16. That kernel does not use the matrix units for half precision, and
    several `workers` would be processes of their own.
    """
    from vllm.v1.attention.backend import MultipleOf
    from vllm.v1.attention.backends.cpu_attn import CPUAttentionBackend

    if platform.machine() != "x86_64" or dtype is not Dtype.float32 or workers > 1:
        return 32
    sizes = staticmethod(lambda *_, **__: [MultipleOf(16)])
    setattr(CPUAttentionBackend, "get_supported_kernel_block_sizes", sizes)  # noqa: B010
    logging.getLogger("vllm.platforms.cpu").addFilter(_is_not_about_blocks)
    return 16


def _is_not_about_blocks(record: logging.LogRecord) -> bool:
    return "prefers block_size" not in str(record.msg)


def inspect_models_here() -> None:
    """Makes vLLM inspect model classes in this process instead of a subprocess.

    The subprocess avoids initialising CUDA early, but imports vLLM again: once per node and architecture, and in a
    container at every run.
    """
    from vllm.model_executor.models import registry

    setattr(registry, "_run_in_subprocess", lambda inspect: inspect())  # noqa: B010


def unpack_experts(worker: Any) -> None:
    """Resets a vLLM worker's CPU expert kernels, so that the next weights are packed too. Does nothing on a GPU.

    vLLM packs only a kernel's first weights, and would read later ones as if they were packed.
    """
    from vllm.platforms import current_platform

    if current_platform.is_cpu():
        for method in _expert_methods(worker):
            method.moe_kernel = None


def repack(worker: Any) -> bool:
    """Repacks a vLLM worker's output head for the CPU after a weight update. Other devices pack nothing.

    vLLM repacks only the layers that it loads. A head tied to the embeddings is not loaded separately, so it would keep
    computing logits from the old weights.

    Returns:
        Whether all experts have been repacked.
    """
    from vllm.model_executor.layers.vocab_parallel_embedding import ParallelLMHead

    for module in worker.model_runner.get_model().modules():
        if isinstance(module, ParallelLMHead):
            module.quant_method.process_weights_after_loading(module)
    return all(method.moe_kernel is not None for method in _expert_methods(worker))


def _expert_methods(worker: Any) -> list[Any]:
    from vllm.model_executor.layers.fused_moe.fused_moe_method_base import FusedMoEMethodBase

    methods = (getattr(module, "quant_method", None) for module in worker.model_runner.get_model().modules())
    return [method for method in methods if isinstance(method, FusedMoEMethodBase)]
