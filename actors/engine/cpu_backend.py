"""What vLLM's back end for the CPU needs to compute what a learner does, and to start soon."""

from __future__ import annotations

from functools import cache
from typing import Any


@cache
def heed_routing_biases() -> None:
    """Make the routers of this process's later engines heed the biases by which they choose experts. vLLM 0.32 does so
    only where experts are in groups: it drops ERNIE's biases, and fails on MiniMax's. So all become one group."""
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
    """Returns whether the tensors have one dtype, and rows that consist of whole vector registers."""
    is_alike = x.dtype == residual.dtype == weight.dtype and x.shape == residual.shape
    return bool(is_alike and x.shape[-1] % 16 == 0 and x.is_contiguous() and residual.is_contiguous())


def inspect_models_here() -> None:
    """Let vLLM look at a model's class in this process. To keep CUDA from starting too early it would import itself
    anew in another one, at a node's first engine of each architecture, and in a container at every run."""
    from vllm.model_executor.models import registry

    setattr(registry, "_run_in_subprocess", lambda inspect: inspect())  # noqa: B010


def unpack_experts(worker: Any) -> None:
    """Let a vLLM worker pack its experts for the CPU with the next weights too; elsewhere nothing happens. vLLM packs
    them with the kernel's first weights only; later ones would be read as if they were packed."""
    from vllm.platforms import current_platform

    if current_platform.is_cpu():
        for method in _expert_methods(worker):
            method.moe_kernel = None


def repack(worker: Any) -> bool:
    """Pack a vLLM worker's output head for the CPU anew; elsewhere nothing is packed and nothing happens. vLLM's reload
    packs the layers that it loads. A head tied to the embeddings is not loaded by itself, so it would go on computing
    logits from the packed copy of the old weights. Returns whether all experts have been packed again."""
    from vllm.model_executor.layers.vocab_parallel_embedding import ParallelLMHead

    for module in worker.model_runner.get_model().modules():
        if isinstance(module, ParallelLMHead):
            module.quant_method.process_weights_after_loading(module)
    return all(method.moe_kernel is not None for method in _expert_methods(worker))


def _expert_methods(worker: Any) -> list[Any]:
    from vllm.model_executor.layers.fused_moe.fused_moe_method_base import FusedMoEMethodBase

    methods = (getattr(module, "quant_method", None) for module in worker.model_runner.get_model().modules())
    return [method for method in methods if isinstance(method, FusedMoEMethodBase)]
