"""Estimates by formula the GPU memory that each kind of process needs beside its weights.

`live_memory` traces the real passes, which takes seconds and fails for a mixture of experts. These formulas are quick,
so the preset `auto` compares layouts by them. They err on the large side, and no run is refused because of them.
"""

from raft_ray.config import Config
from raft_ray.distill.damping import KEPT_TOKENS, taught_tokens
from raft_ray.distill.head_products import CHUNK_SIZE, GPU_CHUNK_BYTES
from raft_ray.models.damped_adapter import FROZEN_SHARE
from raft_ray.planning.model_sizes import ModelSize
from raft_ray.system.machine import GIB
from raft_ray.system.vllm_defaults import SHARED_GPU_SEQUENCES

CUDA_GRAPH_BYTES = GIB // 2
LARGE_GPU_BYTES = 70 * GIB
"""From this size on, vLLM batches more sequences and tokens, and reserves memory for them."""


def learner_workspace(config: Config, size: ModelSize, tokens: int, length: int, *, fuses_attention: bool) -> int:
    """Returns the peak bytes of a forward and backward pass over `tokens` tokens, in sequences of `length`.

    Args:
        fuses_attention: PyTorch has a kernel that stores no attention scores. For bfloat16 it has one from Ampere on.
    """
    scores = 0 if fuses_attention else 3 * 4 * size.heads * length
    layer = size.itemsize * (6 * size.mlp_width + 12 * _attention_width(size) + 2 * length) + scores
    kept = size.itemsize * size.hidden if config.learner.may_checkpoint else layer
    logits = 4 * max(GPU_CHUNK_BYTES, 4 * CHUNK_SIZE * size.vocabulary)
    head_gradients = 0 if config.plan.trains_adapter else 2 * 4 * size.vocabulary * size.hidden
    # No gradient flows through the layers below a damped update.
    frozen = int(FROZEN_SHARE * size.layers) if config.distill.damping.rank and not config.learner.lora.rank else 0
    return tokens * (size.layers - frozen) * kept + max(tokens * layer, logits) + head_gradients


def teacher_workspace(size: ModelSize, tokens: int) -> int:
    """Returns the peak bytes of scoring `tokens` tokens without gradients."""
    return max(_forward_bytes(size, tokens), 4 * 4 * CHUNK_SIZE * size.vocabulary)


def drift_workspace(size: ModelSize, tokens: int) -> int:
    """Returns the peak bytes of the evaluation's passes, which hold the output heads of two models in float32."""
    return teacher_workspace(size, tokens) + 2 * 4 * size.vocabulary * size.hidden


def damping_workspace(width: int, rank: int) -> int:
    """Returns the peak bytes of computing the basis of `distill.damping` for a layer with `width` inputs.

    The inputs are held in float32, once as recorded and once without attention sinks. Beside them lie either a Gram
    matrix and its Cholesky factor, or that factor and the decomposition of the table's damped inputs.
    """
    tokens = taught_tokens(rank)
    kept = min(KEPT_TOKENS, width) ** 2
    taught = 5 * min(tokens, width) ** 2 + 2 * tokens * width
    return 4 * (2 * (KEPT_TOKENS + tokens) * width + kept + max(kept, taught))


def engine_workspace(size: ModelSize, gpu_bytes: int, *, shares_gpu: bool) -> int:
    """Returns the bytes of its share that vLLM sets aside for activations, its sampler and CUDA graphs."""
    sequences, tokens = (1024, 16384) if gpu_bytes >= LARGE_GPU_BYTES else (256, 8192)
    if shares_gpu:
        sequences = SHARED_GPU_SEQUENCES
    sampler = 10 * 4 * sequences * size.vocabulary  # Sorting takes several float32 copies of the logits.
    return max(_forward_bytes(size, tokens), sampler) + CUDA_GRAPH_BYTES


def _forward_bytes(size: ModelSize, tokens: int) -> int:
    return tokens * size.itemsize * (3 * size.mlp_width + 6 * _attention_width(size))


def _attention_width(size: ModelSize) -> int:
    return max(size.hidden, size.heads * size.head_width)
