"""Chooses the values of the keys in `run.auto`, which is how the preset `auto` fits a run to its inputs.

default_model.py  the model, if the user names none
input_profile.py  measures the rows and the model
teaching.py       tells knowledge from a skill
new_questions.py  tells a domain set from a table to be memorised
measurement.py    test questions from the table, and validation
recipe.py         target, token limits, learning rate, batch size and passes
fuser.py          a stronger teacher's part in stage 1
people.py         the written messages, the pool and the refusal
protection.py     rehearsal, neighbours and damping, which keep what the model knew
row_limits.py     the context and the length of rewrites, in the other presets

The devices are chosen by `raft_ray.planning.placement`.
"""

from __future__ import annotations

from contextlib import nullcontext, suppress
from copy import deepcopy
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from raft_ray.config import Config
from raft_ray.config.choices import DEVICE_KEYS, Chooser, chooses_recipe
from raft_ray.config.resume import keep_choices
from raft_ray.config.scope import Scope
from raft_ray.errors import RaftError
from raft_ray.system.hub import COMMIT
from raft_ray.system.machine import Machine, has_cpu_vllm
from raft_ray.system.printable import printable

if TYPE_CHECKING:
    from raft_ray.data.run_tables import RunTables


def choose_settings(
    config: Config,
    scope: Scope = Scope.ALL,
    machine: Machine | None = None,
    *,
    compares: bool = False,
    suggests_model: bool = True,
    tables: RunTables | None = None,
    brief: bool = False,
) -> list[str]:
    """Fills in the keys of `config.run.auto` in place and empties that list. A resumed run keeps its stored values.

    Args:
        config: the run's config. Nothing happens if it leaves no key to choose.
        scope: the parts of the run that will be done.
        machine: the machine to plan for; by default this one.
        compares: the command is a comparison, whose other methods must fit into memory as well.
        suggests_model: name a larger model that the GPUs have room for, if the run trains a default model.
        tables: receives the tables that are read.
        brief: leave out the lines that a user need not read before a run.

    Returns:
        One line for each group of chosen keys, with their values and the reason.

    Raises:
        RaftError: if the rows or the model cannot be read, or a method's preset has no room on the GPUs.
    """
    config.run.auto = [key for key in config.run.auto if not _is_changed(config, key)]
    keep_choices(config)
    if DEVICE_KEYS.issuperset(config.run.auto) and not _may_use_gpus(config, machine):
        config.run.auto = []  # No row and no model need be read.
    if not config.run.auto:
        return []
    # These load torch, without which the command line starts.
    from raft_ray.auto.default_model import choose_model
    from raft_ray.auto.fuser import choose_fuser
    from raft_ray.auto.input_profile import profile_inputs
    from raft_ray.auto.measurement import choose_held_out
    from raft_ray.auto.people import choose_refusal
    from raft_ray.auto.protection import choose_first_base, choose_protection
    from raft_ray.auto.recipe import (
        choose_batches,
        choose_context_teacher,
        choose_limits,
        choose_nli_models,
        choose_no_sampling,
        choose_rate,
        choose_solving,
        choose_tail_bucket,
        choose_target,
        choose_teaching,
    )
    from raft_ray.planning.placement import choose_placement, usable_machine

    chooser = Chooser(config, compares=compares)
    if not chooses_recipe(config.run):
        _fit_method(chooser, scope, machine or usable_machine(config), tables)
        config.run.auto = []
        return chooser.lines
    if scope is not Scope.EVALUATE:
        choose_model(chooser, lambda: machine or usable_machine())
    profile = profile_inputs(config, scope, tables)
    choose_teaching(chooser, profile)
    chooser.propose({"refine.fuser": "none"}, "Fusion pays only with a stronger model than the student")
    choose_nli_models(chooser, profile)
    profile = choose_solving(chooser, profile, scope)
    profile = choose_held_out(chooser, profile)
    choose_refusal(chooser, profile)
    choose_target(chooser, profile, scope)
    choose_no_sampling(chooser, profile)
    choose_protection(chooser, profile)
    choose_context_teacher(chooser, profile)
    choose_tail_bucket(chooser, profile)
    choose_limits(chooser, profile)
    # A layout must suit the whole recipe, whose batch size must in turn suit the number of learners.
    draft = Chooser(deepcopy(config), compares=compares)
    choose_batches(draft, profile)
    machine = machine or usable_machine(config)
    choose_placement(chooser, profile, machine, scope, suggests_model=suggests_model, planned=draft.config)
    choose_first_base(chooser)
    choose_fuser(chooser, profile, machine, scope)
    choose_batches(chooser, profile)
    choose_rate(chooser, profile)
    config.run.auto = []
    return chooser.main_lines() if brief else chooser.lines


def _may_use_gpus(config: Config, machine: Machine | None) -> bool:
    """Returns whether a learner has a GPU, or the machine may have one for vLLM. None stands for this machine."""
    return bool(config.learner.num_gpus or (machine.gpus if machine else not has_cpu_vllm()))


def _fit_method(chooser: Chooser, scope: Scope, machine: Machine, tables: RunTables | None) -> None:
    """Fits a method's preset to the rows and the machine."""
    from raft_ray import models
    from raft_ray.auto.row_limits import choose_row_limits
    from raft_ray.planning.placement import choose_gpus, choose_kv_cache

    config = chooser.config
    # The checks that follow name the first fault of the config, the model or the rows. With GPUs, they would name
    # the engine that was not placed instead.
    with nullcontext() if machine.gpus else suppress(RaftError):
        choose_row_limits(chooser, scope, tables)
        folder = models.settled(models.source(config.model))
        choose_gpus(chooser, folder, machine, scope)
        if not config.rollout.num_gpus:
            choose_kv_cache(chooser, folder, models.model_context(folder, config.model))


def _is_changed(config: Config, key: str) -> bool:
    """Returns whether a program has set `key` after it loaded a preset.

    Resolving the precision and pinning a default model to its commit are no such changes.
    """
    value = attrgetter(key)(config)
    if isinstance(value, str):
        value = COMMIT.sub("", value)
    return key != "model.dtype" and value != attrgetter(key)(Config())


def print_choices(config: Config, scope: Scope, machine: Machine | None = None, **options: Any) -> None:
    """Calls `choose_settings`, and prints the chosen values with their reasons."""
    for line in choose_settings(config, scope, machine, **options):
        print(printable(line), flush=True)
