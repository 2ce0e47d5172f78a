"""The environment variables with which vLLM starts, in a run's engines and in `raft-ray serve`."""

VLLM_DEFAULTS = {
    # vLLM would report the model and the machine to its makers.
    "VLLM_NO_USAGE_STATS": "1",
    # It would compile these kernels, and fail on a machine without the CUDA toolkit.
    "VLLM_USE_FLASHINFER_SAMPLER": "0",
    "VLLM_ALLREDUCE_USE_FLASHINFER": "0",
}
"""A value in the user's environment wins over these."""
