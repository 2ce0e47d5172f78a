"""Doubtful settings, which run with a warning instead of being refused."""

from collections.abc import Iterator
from operator import attrgetter

from raft_ray.config import Config, Dtype

LOWEST_TEMPERATURE = 0.01
_TEMPERATURES = ("rollout.temperature", "eval.temperature", "refine.temperature", "refine.fuse_temperature")


def doubtful_settings(config: Config) -> Iterator[str]:
    """Yields a warning for each setting that is probably a mistake, such as `distill.top_k=1`."""
    if config.learner.zero_stage == 0 and config.model.dtype is not Dtype.float32:
        yield (
            f"learner.zero_stage=0: adds up the gradients of a model with model.dtype={config.model.dtype} in half "
            "precision; a new run is more exact with learner.zero_stage=1"
        )
    if config.plan.needs_teacher and config.distill.top_k == 1:
        yield "distill.top_k=1: the KL over one token is always 0, so nothing is distilled; raise it"
    for key in _TEMPERATURES:
        if 0 < (temperature := attrgetter(key)(config)) < LOWEST_TEMPERATURE:
            yield f"{key}={temperature:g}: vLLM samples at {LOWEST_TEMPERATURE} instead; 0 takes the likeliest token"
    for role, used, key in (
        ("learner", 1, "num_workers"),
        ("rollout", config.rollout.tensor_parallel, "tensor_parallel"),
    ):
        if (gpus := getattr(config, role).num_gpus) > used:
            yield f"{role}.num_gpus={gpus:g}: each process uses only {used} of them; {role}.{key} puts more to work"
