"""Applies proposed values to a config, except for the keys that the user has set, and records the reasons."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from raft_ray.config import Config, RunConfig, settings
from raft_ray.config.keys import assigned
from raft_ray.config.references import shown
from raft_ray.system.machine import has_cpu_vllm

MAIN_KEYS = {
    *("model.path", "distill.target", "distill.refusal", "refine.fallback_model", "refine.entailment_model"),
    *("learner.epochs", "eval.table_rows", "eval.keep", "rollout.num_gpus", "teacher.path"),
}
"""A run shows the choices of these keys. They decide what is trained and measured, and on which devices."""
ROW_LIMITS = frozenset({"model.context", "refine.max_new_tokens", "rollout.kv_cache_gib"})
"""The keys that every preset leaves to be fitted to the rows."""
DEVICE_KEYS = frozenset(
    {
        *("model.dtype", "rollout.actors", "rollout.num_gpus", "rollout.tensor_parallel", "rollout.sleep_mode"),
        *("rollout.gpu_memory_utilization", "teacher.actors", "teacher.num_gpus", "teacher.place"),
        *("learner.num_workers", "learner.num_gpus", "learner.zero_stage", "learner.offload"),
        *("sync.backend", "sync.adapter", "refine.batch", "eval.batch"),
    }
)
"""The keys that the methods' presets leave to be fitted to the GPUs. None of them changes the method."""


def chooses_recipe(config: RunConfig) -> bool:
    """Returns whether `run.auto` leaves more to choose than limits and devices, as in the preset `auto`."""
    return not (ROW_LIMITS | DEVICE_KEYS).issuperset(config.auto)


def plans_for_nodes(config: RunConfig) -> bool:
    """Returns whether the keys of `run.auto` depend on the nodes of a cluster that the run joins.

    A method's preset has only GPUs to choose, which the CPU build of vLLM cannot use.
    """
    return chooses_recipe(config) or bool(config.auto and not has_cpu_vllm())


@dataclass
class Chooser:
    """Applies automatically chosen settings to `config` in place, and collects the reasons to show the user.

    Later choices read the values that earlier ones, or the user, have set.
    """

    config: Config
    lines: list[str] = field(default_factory=list)
    compares: bool = False
    """The config is that of a comparison."""

    details: set[str] = field(default_factory=set)
    """Those of `lines` that a user need not read before a run."""

    def propose(self, values: Mapping[str, Any], reason: str, *, matters: bool = False) -> None:
        """Applies automatically chosen settings to the config, and records them with `reason` in a line for the user.

        `values` maps dotted config keys to values. Only the keys that `run.auto` leaves to automatic choice are set.
        The line is a detail, unless it `matters` or sets one of `MAIN_KEYS`.
        """
        taken = {key: value for key, value in values.items() if key in self.config.run.auto}
        for key, value in taken.items():
            settings.set_value(self.config, key, value)
        if taken:
            self.lines.append(f"{reason}: {' '.join(assigned(key, shown(value)) for key, value in taken.items())}")
            if not matters and MAIN_KEYS.isdisjoint(taken):
                self.details.add(self.lines[-1])

    def main_lines(self) -> list[str]:
        """Returns the lines that are no details, and one that says where to find the others."""
        if not self.details:
            return self.lines
        more = (
            f"{len(self.details)} more choices are in the run's config.yaml; `raft-ray show-config` gives their reasons"
        )
        return [*(line for line in self.lines if line not in self.details), more]
