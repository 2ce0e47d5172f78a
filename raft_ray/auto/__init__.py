"""Chooses the values of the keys in `run.auto`, which is how the preset `auto` fits a run to its inputs.

input_profile.py  measures the rows and the model
recipe.py         token limits, learning rate, batch size and passes
protection.py     rehearsal, neighbours and damping, which keep what the model knew
placement.py      devices, and LoRA where all weights do not fit
"""

from __future__ import annotations

from raft_ray.config import Config
from raft_ray.config.resume import keep_choices
from raft_ray.config.scope import Scope
from raft_ray.machine import Machine


def choose_settings(
    config: Config, scope: Scope = Scope.ALL, machine: Machine | None = None, *, compares: bool = False
) -> list[str]:
    """Fills in the keys of `config.run.auto` in place and empties that list. A resumed run keeps its stored values.

    Args:
        config: the run's config. Nothing happens if it leaves no key to choose.
        scope: the parts of the run that will be done.
        machine: the machine to plan for; by default this one.
        compares: the command is a comparison, whose other methods must fit into memory as well.

    Returns:
        One line for each group of chosen keys, with their values and the reason.

    Raises:
        RaftError: if the rows or the model cannot be read.
    """
    keep_choices(config)
    if not config.run.auto:
        return []
    # These load torch, without which the command line starts.
    from raft_ray.auto.choices import Chooser
    from raft_ray.auto.input_profile import profile_inputs
    from raft_ray.auto.placement import choose_placement, usable_machine
    from raft_ray.auto.protection import choose_openings, choose_protection
    from raft_ray.auto.recipe import choose_batches, choose_limits, choose_rate, choose_target

    chooser = Chooser(config, compares=compares)
    profile = profile_inputs(config, scope)
    choose_target(chooser, profile, scope)
    choose_protection(chooser, profile)
    choose_limits(chooser, profile)
    choose_placement(chooser, profile, machine or usable_machine())
    choose_batches(chooser, profile)
    choose_openings(chooser, profile)
    choose_rate(chooser, profile)
    config.run.auto = []
    return chooser.lines
