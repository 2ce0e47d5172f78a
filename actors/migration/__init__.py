"""Brings the folder of a run that is resumed to today's format. Commands that only read never call this."""

from __future__ import annotations

from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING

from actors.migration.removed_settings import record_nearest_settings
from raft_ray.compat.formats import FORMAT, config_format, named_format, originals, write_format
from raft_ray.compat.notices import warn_once
from raft_ray.config import Config, RunConfig, settings
from raft_ray.config.resume import keep_earlier_values, stored_settings
from raft_ray.runs.lock import locked
from raft_ray.storage.files import is_written_table

if TYPE_CHECKING:
    from raft_ray.data.run_tables import RunTables

MIGRATIONS = {1: "actors.migration.format1:migrate_format_1", 2: "actors.migration.format2:migrate_format_2"}
"""Maps each run folder format to the import path of the function that migrates it to the next format.

The function takes the folder and the command's config. It must back up replaced files in `originals`, and give the same
result if it is repeated after a kill.
"""


def folder_format(folder: Path) -> int:
    """Returns the version number of a run folder's layout, or the current version if the folder holds no run.

    Raises `ConfigError` if the version is newer than this release can read.
    """
    if number := named_format(folder):
        return number
    path = folder / "config.yaml"
    if path.is_file() and settings.is_stored(path, content := settings.read(path)):
        return config_format(content)
    return FORMAT


def needs_migration(run: RunConfig) -> bool:
    """Returns whether a run of an earlier format is resumed. Raises `ConfigError` for a newer format."""
    return run.resume and folder_format(Path(run.dir).absolute()) != FORMAT


def migrate(config: Config, overrides: list[str] | None = None) -> None:
    """Migrates `run.dir` to the current format if `config` resumes an older run.

    Keys whose defaults have changed get that run's values in `config`, unless `overrides` set them. Raises `RaftError`.
    """
    folder = Path(config.run.dir).absolute()
    if config.run.resume:
        record_nearest_settings(folder)
    if not needs_migration(config.run):
        return
    with locked(folder, print):
        for number in range(folder_format(folder), FORMAT):
            # After a kill, `config.yaml` may be the new one already.
            write_format(folder, number)
            resolve_name(MIGRATIONS[number])(folder, config)
            write_format(folder, number + 1)
            warn_once(f"{folder} is now in format {number + 1}; the replaced files are in {originals(folder, number)}")
    keep_earlier_values(config, overrides or [])


def restore_thinking(config: Config, folder: Path, overrides: list[str]) -> None:
    """Gives a run of format 1 its chat template's thinking mode, in place, unless `overrides` set `model.thinking`."""
    if folder_format(folder) == 1 and not settings.names(overrides, "model.thinking"):
        from actors.migration.format1 import template_thinks

        config.model.thinking = template_thinks(config)


def read_as_before(config: Config, tables: RunTables) -> None:
    """Has `tables` read by the rules of an earlier release, if the run that is resumed or evaluated began under one.

    Such a run on documents names the file of its written rows as `data.train`. A `config` that names the documents gets
    that name, in place.
    """
    folder = tables.evaluated_run or (Path(config.run.dir) if config.run.resume else None)
    if folder is None:
        return
    from actors.migration.old_readers import old_reader
    from raft_ray.data.run_tables import run_root
    from raft_ray.documents.finding import sort_sources

    tables.old_reader = old_reader(run_root(folder))
    if tables.old_reader and not tables.evaluated_run:
        stored = stored_settings(folder).data
        if is_written_table(Path(stored.sources[-1])) and sort_sources(config.data).has_documents:
            config.data.train, config.data.test = stored.train, config.data.test or stored.test
