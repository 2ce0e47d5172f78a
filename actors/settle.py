"""The first stage of a run, which turns a config into a frozen plan with the final config and the checked rows.

The commands import this module before they start the workers' fork server, so it loads neither Ray nor torch.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable
from copy import deepcopy
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

from actors.migration import migrate, read_as_before
from actors.runtime.terminal import console
from raft_ray.auto import chooses_recipe, print_choices
from raft_ray.checks import check_values, needs_stage1
from raft_ray.config import Config, settings
from raft_ray.config.choices import Chooser
from raft_ray.config.resume import settle_names, stored_settings
from raft_ray.config.scope import Scope
from raft_ray.system.machine import Machine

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


def final_config(
    config: Config,
    scope: Scope,
    overrides: list[str] | None = None,
    *,
    tables: RunTables | None = None,
    compares: bool = False,
) -> Config:
    """Returns a copy of `config` with its final values. A config that is settled already comes back equal.

    It migrates an old run folder that is resumed, has a model write the rows of any documents, and chooses and prints
    the keys of `run.auto`.

    Args:
        overrides: those of a command, whose names of the hub are then pinned to commits.
        tables: reads the tables, and keeps them for the later stages.
    """
    from raft_ray.data.run_tables import RunTables

    config, tables = deepcopy(config), tables or RunTables()
    migrate(config, overrides)
    read_as_before(config, tables)
    cluster = cache(partial(joined_machine, config))
    if "model.path" in config.run.auto and scope is not Scope.EVALUATE:
        _choose_model(config, cluster)
    if overrides is not None:
        settle_names(config, overrides)
    if overrides is not None and scope is Scope.ALL and not (compares or chooses_recipe(config)):
        check_values(config)  # Before the model and the rows are read for their limits.
    if scope.reads_rows and not (tables.written or tables.old_reader):
        _study(config, tables, cluster)
    suggests = not settings.names(overrides or [], "model.path")
    print_choices(config, scope, cluster(), compares=compares, suggests_model=suggests, tables=tables)
    if scope is Scope.ALL and not compares:  # A stage 1 that will not run needs no models and no API keys.
        if overrides is not None:
            check_values(config)
        config.refine.enabled &= needs_stage1(config)
    return config


def _choose_model(config: Config, cluster: Callable[[], Machine | None]) -> None:
    """Chooses `model.path` before the other keys, since it is pinned to a commit and may write the documents' rows."""
    from raft_ray.auto.default_model import choose_model
    from raft_ray.planning.placement import usable_machine

    chooser = Chooser(config)
    choose_model(chooser, lambda: cluster() or usable_machine())
    for line in chooser.lines:
        print(line, flush=True)


def _study(config: Config, tables: RunTables, cluster: Callable[[], Machine | None]) -> None:
    """Has a model write the rows of the documents among `data.train`, unless the run has stored them."""
    from raft_ray.data.run_tables import DOCUMENTS_TEST
    from raft_ray.documents.finding import sort_sources

    if tables.copy_of(config, "train"):
        if config.data.test is None and stored_settings(Path(config.run.dir)).data.test == DOCUMENTS_TEST:
            config.data.test = DOCUMENTS_TEST
    elif (sources := sort_sources(config.data)).has_documents:
        from actors.synthesis.document_rows import study_documents

        study_documents(config, sources, tables, cluster)


def joined_machine(config: Config) -> Machine | None:
    """Returns the cluster for which the keys of `run.auto` are chosen, or None if they are for this machine."""
    may_join = config.run.ray_address or os.environ.get("RAY_ADDRESS") or "ray" in sys.modules
    if not (chooses_recipe(config) and may_join):  # A local run does not wait for the import of Ray here.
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
