"""Plans the CPUs, GPUs and memory of a run before anything starts."""
