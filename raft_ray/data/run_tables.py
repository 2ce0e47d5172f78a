"""Gives a command the tables of its run, and reads the user's files only if the run has no copy of their rows.

    data.train ──────┐                    ┌──> RUN/rows/train.parquet ──────┐
    data.test ───────┼── read and check ──┼──> RUN/rows/test.parquet ───────┼──> a resumed run, and its evaluation
    eval.validation ─┘                    └──> RUN/rows/validation.parquet ─┘

A copy serves while the keys of `table_keys` keep their values. From the first training step on, it also outlasts a
change of the user's files. Until then a resumed run reads changed files again, so that a user can still repair them.
A relative name means the file in the folder where the run read it. A namesake in another folder is never read instead.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Literal

from raft_ray.config import Config
from raft_ray.config.settings import flatten
from raft_ray.data.files.sources import Source, Split
from raft_ray.data.row_table import RowTable, read_table
from raft_ray.data.rows import Check, check_rows
from raft_ray.data.source_stamps import source_stamps
from raft_ray.data.stored_rows import Reading, stored_reading, stored_table, write_table
from raft_ray.errors import ResumeError
from raft_ray.storage.files import home
from raft_ray.system.printable import some

FOLDER = "rows"
TableName = Literal["train", "test", "validation"]

_SOURCE_KEYS = {"train": "data.train", "test": "data.test", "validation": "eval.validation"}
_READING_KEYS = ("data.columns.", "data.turns", "data.system", "data.encoding")
_TRAINING_KEYS = ("data.train_split", "data.limit", "data.documents.", "model.thinking")
_SHOWN_FILES = 3
_NAME_IT = "go to that folder, or name the file that you mean by its whole path"


def table_keys(config: Config, name: TableName) -> dict[str, Any]:
    """Returns the config values from which the rows of a table follow."""
    own = _TRAINING_KEYS if name == "train" else ("data.test_split",)
    values = flatten(config)
    return {key: values[key] for key in values if key == _SOURCE_KEYS[name] or key.startswith(_READING_KEYS + own)}


@dataclass(frozen=True)
class _Held:
    table: RowTable
    reading: Reading
    is_copy: bool


@dataclass
class RunTables:
    """The tables that one command has read. It is handed from stage to stage, so that no source is read twice."""

    evaluated_run: Path | None = None
    """The run whose model is evaluated, and whose copies therefore serve too."""
    named: frozenset[str] = frozenset()
    """The keys, such as `data.test`, with which an evaluation asks for the files as they are now."""
    old_reader: Callable[..., RowTable] | None = None
    """Takes the place of `read_table` for a run of an earlier release, which has stored no rows."""
    written: dict[TableName, Source] = field(default_factory=dict)
    """The files of the rows that were written about documents. They are read in the place of the configured source."""
    notices: list[str] = field(default_factory=list)
    """A line for each table whose files have changed since the run read them."""
    _held: dict[TableName, _Held] = field(default_factory=dict)

    def read(self, config: Config, name: TableName, check: Check | None = None) -> RowTable:
        """Returns a table without the rows that `check` refuses.

        Raises:
            DataError: as `read_table` does, and if the run's copy is damaged.
        """
        held, keys = self._held.get(name), table_keys(config, name)
        if held and not _agree(held.reading.keys, keys):
            held = None
        if held is None and (path := self.copy_of(config, name)):
            held = _Held(stored_table(path), stored_reading(path), is_copy=True)
        if held is None:
            held = self._from_source(config, name, check)
        elif check and not held.table.passes(check):
            # `data.limit` counts good rows, so later rows of the source move up.
            moves_up = name == "train" and config.data.limit and not held.is_copy
            held = self._from_source(config, name, check) if moves_up else _checked(held, config, name, check)
        self._held[name] = held
        return held.table

    def is_copy(self, name: TableName) -> bool:
        """Returns whether a table has been read from a run's copy, and not from its source."""
        return name in self._held and self._held[name].is_copy

    def copy_of(self, config: Config, name: TableName) -> Path | None:
        """Returns the file with the run's copy of a table, or None if the source must be read.

        Raises:
            ResumeError: if a key asks for the source, and its name means another file in the working directory.
        """
        if name in self.written:  # The documents have been read anew.
            return None
        run_dir = Path(config.run.dir)
        folders = [run_dir] if config.run.resume else []
        if self.evaluated_run and _SOURCE_KEYS[name] not in self.named:
            folders.append(run_root(self.evaluated_run))
        for folder in folders:
            path = folder / FOLDER / f"{name}.parquet"
            if not path.exists():
                continue
            reading, keys, now = stored_reading(path), table_keys(config, name), _stamps(config, name)
            changed = [file for file, stamp in now.items() if reading.files.get(file) != stamp]
            is_same_source = reading.keys.get(_SOURCE_KEYS[name]) == keys[_SOURCE_KEYS[name]]
            namesakes = [] if _is_working_folder(reading, folder) else [f for f in changed if not home(f).is_absolute()]
            if not _agree(reading.keys, keys):
                if folder == run_dir and is_same_source and (known := reading.files.keys() & namesakes):
                    raise ResumeError(f"{_namesake(name, min(known), reading)}; {_NAME_IT}")
                continue
            if namesakes:
                used = f"so the run's copy in {path} is used"
                self.notices.append(f"{_namesake(name, namesakes[0], reading)}, {used}; otherwise, {_NAME_IT}")
                return path
            is_whole = reading.files.keys() <= now.keys()
            if folder == run_dir and is_whole and (changed or reading.bad) and not has_trained(run_dir):
                if changed and (notice := _reread_notice(name, changed)) not in self.notices:
                    self.notices.append(notice)
                return None
            if changed:
                self.notices.append(_change_notice(name, changed, path))
            return path
        return None

    @contextmanager
    def stored(self, run_dir: Path) -> Iterator[None]:
        """Stores the tables that were read from their sources. The rows of a training that has begun are not replaced.

        If the block raises `ResumeError`, they are removed again, since they may not be the rows that the run began on.
        """
        paths = []
        for name, held in self._held.items():
            path = run_dir / FOLDER / f"{name}.parquet"
            if not (held.is_copy or (name == "train" and path.exists() and has_trained(run_dir))):
                write_table(held.table, held.reading, path)
                paths.append(path)
        try:
            yield
        except ResumeError:
            for path in paths:
                path.unlink()
            raise

    def _from_source(self, config: Config, name: TableName, check: Check | None) -> _Held:
        source, stamps = self.written.get(name) or _source(config, name), _stamps(config, name)
        reader = self.old_reader if self.old_reader and _SOURCE_KEYS[name] not in self.named else read_table
        thinking = name == "train" and config.model.thinking
        if reader is read_table and name == "train" and config.names_teacher:
            reader = partial(read_table, prompts_alone=True)
        table = reader(source, config.data, split=_split(name), check=check, thinking=thinking)
        place = os.getcwd(), _working_folder_from(Path(config.run.dir))
        reading = Reading(table_keys(config, name), stamps, list(table.bad), table.notices, *place)
        return _Held(table, reading, is_copy=False)


def run_root(folder: Path) -> Path:
    """Returns the run folder that holds the rows of a training, which may lie below `methods/` as a baseline does."""
    if (folder / FOLDER).exists():
        return folder
    roots = (each.parent for each in folder.absolute().parents if each.name == "methods")
    return next((root for root in roots if (root / "config.yaml").exists()), folder)


def _source(config: Config, name: TableName) -> Source:
    return {"train": config.data.train, "test": config.data.test, "validation": config.eval.validation}[name] or ""


def _split(name: TableName) -> Split:
    return "train" if name == "train" else "test"


def _stamps(config: Config, name: TableName) -> dict[str, str]:
    source, system = _source(config, name), config.data.system
    system_files = [system] if system and os.path.isfile(home(system)) else []
    return source_stamps([*([source] if isinstance(source, str) else source), *system_files])


def _working_folder_from(run_dir: Path) -> str:
    return os.path.relpath(os.getcwd(), run_dir.resolve())


def _is_working_folder(reading: Reading, run_dir: Path) -> bool:
    """Returns whether relative names mean the files that they meant when the table was read."""
    return reading.folder == os.getcwd() or reading.folder_from_run == _working_folder_from(run_dir)


def _agree(stored: dict[str, Any], now: dict[str, Any]) -> bool:
    """Returns whether the stored keys have their values still. A key that is newer than the copy has its default."""
    defaults = flatten(Config())
    return all(stored.get(key, defaults[key]) == value for key, value in now.items())


def has_trained(run_dir: Path) -> bool:
    """Returns whether any training of the run has taken a step."""
    records = [*run_dir.glob("metrics.jsonl"), *run_dir.glob("methods/**/metrics.jsonl")]
    return any(path.stat().st_size for path in records)


def _checked(held: _Held, config: Config, name: TableName, check: Check) -> _Held:
    table = held.table.checked(check)
    check_rows(table, table.bad, config.data, _source(config, name), _split(name))
    return _Held(table, replace(held.reading, bad=list(table.bad)), held.is_copy)


def _change_notice(name: TableName, changed: list[str], copy: Path) -> str:
    fix = "name it to `raft-ray eval` as data.test=FILE" if name == "test" else "start a new run with --run-dir"
    return (
        f"{_SOURCE_KEYS[name]}: {some(changed, _SHOWN_FILES)} changed after the run read it, so the run's copy in "
        f"{copy} is used; for the new content, {fix}"
    )


def _reread_notice(name: TableName, changed: list[str]) -> str:
    files = some([os.path.abspath(home(file)) for file in changed], _SHOWN_FILES)
    return f"{_SOURCE_KEYS[name]}: {files} changed before the run's first step, so it is read again"


def _namesake(name: TableName, file: str, reading: Reading) -> str:
    folder = reading.folder or "the folder where it began"
    return f"{_SOURCE_KEYS[name]}: {os.path.abspath(file)} differs from what the run read in {folder}"
