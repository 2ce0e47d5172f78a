"""Applies proposed values to a config, except for the keys that the user has set, and records the reasons."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from raft_ray.config import Config, settings
from raft_ray.config.keys import assigned
from raft_ray.config.references import shown


@dataclass
class Chooser:
    """Applies automatically chosen settings to `config` in place, and collects the reasons to show the user.

    Later choices read the values that earlier ones, or the user, have set.
    """

    config: Config
    lines: list[str] = field(default_factory=list)
    compares: bool = False
    """The config is that of a comparison."""

    def propose(self, values: Mapping[str, Any], reason: str) -> None:
        """Applies automatically chosen settings to the config, and records them with `reason` in a line for the user.

        `values` maps dotted config keys to values. Only the keys that `run.auto` leaves to automatic choice are set.
        """
        taken = {key: value for key, value in values.items() if key in self.config.run.auto}
        for key, value in taken.items():
            settings.set_value(self.config, key, value)
        if taken:
            self.lines.append(f"{reason}: {' '.join(assigned(key, shown(value)) for key, value in taken.items())}")
