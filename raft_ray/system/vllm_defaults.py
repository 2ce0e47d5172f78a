"""The settings with which vLLM starts, which a run's engines, its memory plan and `raft-ray serve` share."""

VLLM_DEFAULTS = {
    # vLLM would report the model and the machine to its makers.
    "VLLM_NO_USAGE_STATS": "1",
    # It would compile these kernels, and fail on a machine without the CUDA toolkit.
    "VLLM_USE_FLASHINFER_SAMPLER": "0",
    "VLLM_ALLREDUCE_USE_FLASHINFER": "0",
}
"""Environment variables. A value in the user's environment wins."""
SHARED_GPU_SEQUENCES = 256
"""The most sequences that an engine decodes at once on a part of a GPU. On a large GPU, vLLM would set memory aside for
sampling 1,024, which leaves a small share no KV cache."""
