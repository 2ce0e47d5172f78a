"""Keeps the parameter counts of a run's trainings, so that no model is built again merely to be counted."""

from __future__ import annotations

from dataclasses import dataclass, field

from raft_ray.config import Config


@dataclass(frozen=True)
class ParameterCount:
    """The number of parameters in the original model, and the number that a training updates."""

    original: int
    trained: int


@dataclass
class KnownCounts:
    """The counts that the memory check has found for one run, whose trainings share their original model."""

    by_adapter: dict[str, ParameterCount] = field(default_factory=dict)

    def add(self, config: Config, count: ParameterCount) -> None:
        """Records the count of all trainings with the same `learner.lora` and damping as `config`."""
        self.by_adapter[_adapter_of(config)] = count

    def get(self, config: Config) -> ParameterCount | None:
        """Returns the count of a training, or None if its memory has not been checked."""
        return self.by_adapter.get(_adapter_of(config))


def _adapter_of(config: Config) -> str:
    return repr((config.learner.lora, config.distill.damping))
