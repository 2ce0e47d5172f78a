"""Keeps the parameter counts of a run's trainings, so that no model is built again merely to be counted."""

from dataclasses import dataclass, field

from raft_ray.config import Config


@dataclass(frozen=True)
class ParameterCount:
    """The number of parameters in the original model, and the number that a training updates."""

    original: int
    trained: int


@dataclass
class KnownCounts:
    """Caches the original and trainable parameter counts of a run's model, by LoRA and damping settings.

    The memory check fills it, so that the model need not be built again to be counted.
    """

    by_adapter: dict[str, ParameterCount] = field(default_factory=dict)

    def add(self, config: Config, count: ParameterCount) -> None:
        """Caches the parameter counts for all trainings with the same `learner.lora` and damping as `config`."""
        self.by_adapter[_adapter_of(config)] = count

    def get(self, config: Config) -> ParameterCount | None:
        """Returns the cached parameter counts for the adapter settings of `config`, or None before its memory check."""
        return self.by_adapter.get(_adapter_of(config))


def _adapter_of(config: Config) -> str:
    return repr((config.learner.lora, config.distill.damping))
