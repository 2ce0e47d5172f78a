"""A number that the settings take is one that the library behind its key takes, and as it is."""

from collections.abc import Callable
from typing import Any

import pytest
import ray
import torch

from raft_ray.checks.tolerated import LOWEST_TEMPERATURE
from raft_ray.config import settings
from raft_ray.config.keys import keys
from raft_ray.errors import ConfigError

NUMBERS = [0, 1e-5, 1e-4, 0.005, 0.01, 0.5, 1, 1.5, 2, 2.5, 1000, 2**64 - 1, 2**64]


def sampled_at(name: str, value: float) -> None:
    from vllm import SamplingParams

    name = name.removeprefix("fuse_")
    # A run warns of a temperature that vLLM raises.
    taken = max(value, LOWEST_TEMPERATURE) if name == "temperature" and value else value
    assert getattr(SamplingParams(**{name: value}), name) == taken


def asked_of_ray(name: str, value: float) -> None:
    ray.remote(**{name: value})(type("Actor", (), {}))


def optimised_with(name: str, value: float) -> None:
    options: dict[str, Any] = {"betas": (value, value)} if name.startswith("beta") else {name: value}
    torch.optim.AdamW([torch.zeros(1)], **options)


LIBRARIES: dict[str, Callable[[str, Any], object]] = {
    **dict.fromkeys(["temperature", "fuse_temperature", "top_p"], sampled_at),
    **dict.fromkeys(["num_cpus", "num_gpus"], asked_of_ray),
    **dict.fromkeys(["lr", "weight_decay", "beta1", "beta2"], optimised_with),
    "dropout": lambda _, value: torch.nn.Dropout(value),
    "seed": lambda _, value: torch.Generator().manual_seed(value),
}
"""By the last part of a key."""
OURS = ("distill.temperature", "learner.dropout")
"""Of the KL, which samples nothing; and a switch."""


@pytest.mark.parametrize("key", [key for key in keys() if key.rpartition(".")[2] in LIBRARIES and key not in OURS])
def test_a_library_takes_every_number_that_its_key_takes(key: str) -> None:
    *sections, name = key.split(".")
    taken = []
    for number in NUMBERS:
        try:
            value: Any = settings.load("smoke", [f"{key}={number}"])
        except ConfigError:
            continue
        for part in (*sections, name):
            value = getattr(value, part)
        LIBRARIES[name](name, value)
        taken.append(value)
    assert len(taken) > 1
