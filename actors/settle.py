"""The stage that turns a config into a frozen plan, with the final config and the checked rows. It runs no model.

The commands import this module before they start the workers' fork server, so it loads neither Ray nor torch.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from copy import deepcopy
from typing import TYPE_CHECKING

from actors.migration import migrate, read_as_before
from actors.runtime.terminal import console
from raft_ray.auto import print_choices
from raft_ray.checks import check_values, needs_stage1
from raft_ray.config import Config, settings
from raft_ray.config.choices import Chooser, chooses_recipe, plans_for_nodes
from raft_ray.config.resume import settle_names
from raft_ray.config.scope import Scope
from raft_ray.system.machine import Machine, has_cpu_vllm

if TYPE_CHECKING:
    from raft_ray.checks.preflight import Prepared
    from raft_ray.data.run_tables import RunTables


def settle(config: Config, scope: Scope, tables: RunTables | None = None) -> Prepared:
    """Returns the plan of a run, without changing `config`. Raises `RaftError` if an input cannot be used."""
    from raft_ray.data.run_tables import RunTables

    tables = tables or RunTables()
    config = final_config(config, scope, tables=tables)
    baselines = [settings.for_method(config, name) for name in config.run.baselines] if scope is Scope.ALL else []
    return checked_plan(config, scope, baselines, tables)


def pinned_config(config: Config, scope: Scope, overrides: list[str] | None, tables: RunTables) -> Config:
    """Returns a copy of `config` with the values that do not depend on the rows, such as its model.

    It migrates an old run folder that is resumed. The arguments are those of `final_config`.
    """
    config = deepcopy(config)
    migrate(config, overrides)
    read_as_before(config, tables)
    if any(source.lower().endswith((".xlsx", ".xlsm")) for source in config.data.sources):
        _take_workbook_settings(config)
    if "model.path" in config.run.auto and scope is not Scope.EVALUATE:
        _choose_model(config)
    if overrides is not None:
        settle_names(config, overrides)
    return config


def final_config(
    config: Config,
    scope: Scope,
    overrides: list[str] | None = None,
    *,
    tables: RunTables | None = None,
    compares: bool = False,
) -> Config:
    """Returns a copy of `config` with its final values. A config that is settled already comes back equal.

    It pins the config, and chooses and prints the keys of `run.auto`. Any documents must have become rows before
    (`actors.question_stage`).

    Args:
        overrides: those of a command, whose names of the hub are then pinned to commits.
        tables: reads the tables, and keeps them for the later stages.
    """
    from raft_ray.data.run_tables import RunTables

    tables = tables or RunTables()
    config = pinned_config(config, scope, overrides, tables)
    if overrides is not None and scope is Scope.ALL and not (compares or chooses_recipe(config.run)):
        check_before_choices(config)
    suggests = not settings.names(overrides or [], "model.path")
    machine = joined_machine(config)
    print_choices(config, scope, machine, compares=compares, suggests_model=suggests, tables=tables, brief=True)
    if scope is Scope.ALL and not compares:  # A stage 1 that will not run needs no models and no API keys.
        if overrides is not None:
            check_values(config)
        config.refine.enabled &= needs_stage1(config)
    return config


def check_before_choices(config: Config) -> None:
    """Refuses a config before its model and rows are read, unless GPUs may yet be chosen for it.

    Keys such as `learner.offload` conflict with the default devices, so such a run is checked once it is placed.
    """
    if has_cpu_vllm() and not config.learner.num_gpus:
        check_values(config)


def _take_workbook_settings(config: Config) -> None:
    """Gives the keys of `run.auto` the values of the run whose corrected examples are trained."""
    from raft_ray.review.corrections import workbook_settings

    if not config.run.auto or (config.run.resume and os.path.isfile(os.path.join(config.run.dir, "config.yaml"))):
        return  # A resumed run keeps the values with which it began.
    chooser = Chooser(config)
    for key, value in workbook_settings(config).items():
        chooser.propose({key: value}, "The workbook's examples were written for this", matters=True)
        config.run.auto = [each for each in config.run.auto if each != key]
    for line in chooser.lines:
        print(line, flush=True)


def _choose_model(config: Config) -> None:
    """Chooses `model.path` before the other keys, since it is pinned to a commit and may write the documents' rows."""
    from raft_ray.auto.default_model import choose_model
    from raft_ray.planning.placement import usable_machine

    chooser = Chooser(config)
    choose_model(chooser, lambda: joined_machine(config) or usable_machine())
    for line in chooser.lines:
        print(line, flush=True)


def joined_machine(config: Config) -> Machine | None:
    """Returns the cluster for which the keys of `run.auto` are chosen, or None if they are for this machine."""
    may_join = config.run.ray_address or os.environ.get("RAY_ADDRESS") or "ray" in sys.modules
    if not (plans_for_nodes(config.run) and may_join):  # A local run does not wait for the import of Ray here.
        return None
    from actors.runtime.survey import survey_cluster

    return survey_cluster(config)


def checked_plan(config: Config, scope: Scope, others: Iterable[Config], tables: RunTables) -> Prepared:
    """Runs the preflight checks on a settled config. It shows the rows checked, since a large table takes minutes."""
    from raft_ray.checks.preflight import MANY, preflight

    status = console.status("")

    def checked(rows: int) -> None:
        text = f"{rows:,} training rows checked"
        if console.is_terminal:
            status.update(text)
            status.start()
        elif rows % (10 * MANY) == 0:
            console.print(text, highlight=False)

    try:
        return preflight(config, scope, others=others, checked=checked, tables=tables)
    finally:
        status.stop()
