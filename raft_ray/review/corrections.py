"""Reads the sheets that stand beside the table in a workbook which `raft-ray export` has written."""

import json
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ValidationError

from raft_ray.compat.notices import warn_once
from raft_ray.config import Config
from raft_ray.data.chats.messages import checked
from raft_ray.data.files.workbooks import TABLE_SHEET, example_sheets, read_workbook
from raft_ray.data.run_tables import FOLDER, has_trained
from raft_ray.errors import ConfigError, DataError
from raft_ray.storage.files import home, write_whole
from raft_ray.storage.json_files import Unusable

FILE = "corrections.json"
MESSAGE_STREAMS = ("rewordings", "pool")
HELD_STREAMS = ("neighbours", "rehearsal", "earlier")
DECLINE = "decline"
EARLIER = "earlier"
"""The ids of a message that gets the refusal, and of one that gets the answer of an earlier run's row."""
SETTINGS_SHEET = "settings"
SETTINGS = ("model.path", "distill.refusal")
"""The keys that the workbook's texts were written for, and that `auto` would otherwise choose anew."""
_COLUMNS = {
    TABLE_SHEET: ("id",),
    SETTINGS_SHEET: ("key", "value"),
    "rewrites": ("id", "answer", "rewrite"),
    "messages": ("message", "id"),
}


class LabelledMessage(BaseModel):
    """A line of the sheet `messages`."""

    text: str
    id: str
    means: str
    streams: list[str]


class _Details(BaseModel, extra="allow"):
    before: list[dict[str, str]] = []


class Corrections(BaseModel):
    """The texts that take the place of written ones. A sheet that the workbook lacks is written as usual."""

    ids: dict[int, str] = {}
    """The id of each of the table's rows that has one and whose question is unchanged, by its line."""
    rewrites: dict[str, tuple[str, str]] = {}
    """The answer for which a rewrite was written, and the rewrite, by id."""
    messages: list[LabelledMessage] | None = None
    held: dict[str, list[dict[str, Any]]] = {}
    """The lines of each stream that holds the student to its earlier answers."""

    def store(self, run_dir: Path) -> None:
        """Saves a copy beside the run's rows, with which a training that has begun goes on."""
        if self != Corrections() or (run_dir / FOLDER / FILE).exists():
            write_whole(run_dir / FOLDER / FILE, self.model_dump_json())


def stored_corrections(run_dir: Path) -> Corrections:
    """Returns the corrections with which a run began. Raises `DataError`."""
    stored = run_dir / FOLDER / FILE
    try:
        return Corrections.model_validate_json(stored.read_bytes()) if stored.exists() else Corrections()
    except (OSError, ValidationError) as error:
        raise DataError(f"{stored}: cannot be read; put it back as it was") from error


def workbook_settings(config: Config) -> dict[str, str | None]:
    """Returns the values of `SETTINGS` that a workbook of examples in `data.train` has. Raises `DataError`."""
    paths = [home(source) for source in config.data.sources]
    if len(paths) != 1 or SETTINGS_SHEET not in example_sheets(paths[0]):
        return {}
    given = {cells["key"].lower(): cells["value"] or None for _, cells in _records(paths[0], SETTINGS_SHEET)}
    return {key: given[key] for key in SETTINGS if key in given and (given[key] or key != "model.path")}


def read_corrections(config: Config, *, has_stored_rows: bool = False) -> Corrections:
    """Returns the corrections in `data.train`, which are empty for any other source. Raises `RaftError`.

    Args:
        has_stored_rows: the run trains on its own copy of the rows, to which only its copy of the corrections fits.
    """
    run_dir, paths = Path(config.run.dir), [home(source) for source in config.data.sources]
    has_both = has_stored_rows and (run_dir / FOLDER / FILE).exists()  # Stage 1 alone stores no corrections.
    if config.run.resume and (has_both or has_trained(run_dir) or not all(path.exists() for path in paths)):
        return stored_corrections(run_dir)
    for path in paths:
        if sheets := example_sheets(path):
            if len(paths) > 1:
                raise ConfigError(
                    f"data.train: {path} holds a run's examples; name it alone, or only its table as "
                    f"{path}#{TABLE_SHEET}"
                )
            return _read(path, sheets)
    return Corrections()


def _read(path: Path, sheets: list[str]) -> Corrections:
    found = Corrections()
    seen: dict[str, str] = {}
    written_for: dict[str, set[str]] = defaultdict(set)
    for line, cells in _records(path, TABLE_SHEET):
        if cells["id"] in seen:
            raise _refusal(
                path, TABLE_SHEET, line, f"an earlier row has the id {cells['id']} too; empty it in a new row"
            )
        if cells["id"]:
            found.ids[line] = cells["id"]
            seen[cells["id"]] = _last_message(cells.get("question", ""))
    if "rewrites" in sheets:
        lines = [cells for _, cells in _records(path, "rewrites") if cells["rewrite"]]
        lines = [cells for cells in lines if _words(cells.get("means", "")) in ("", seen.get(cells["id"]))]
        found.rewrites = {cells["id"]: (cells["answer"], cells["rewrite"]) for cells in lines}
    if "messages" in sheets:
        found.messages = [_message(path, line, cells) for line, cells in _records(path, "messages") if cells["message"]]
        for message in filter(lambda each: each.means, found.messages):
            written_for[message.id].add(_words(message.means))
    # A message that was moved to another row still names the question of its former row, which is in the table.
    asked = set(seen.values())
    if changed := {
        key for key, now in seen.items() if now and now not in written_for[key] and written_for[key] - asked
    }:
        lines_changed = ", ".join(str(line) for line, key in found.ids.items() if key in changed)
        warn_once(f"{path.name}#{TABLE_SHEET}: the texts for a changed question are written anew (row {lines_changed})")
        found.ids = {line: key for line, key in found.ids.items() if key not in changed}
    for name in filter(sheets.__contains__, HELD_STREAMS):
        found.held[name] = [_held(path, name, line, cells) for line, cells in _records(path, name) if cells["message"]]
    return found


def _words(text: str) -> str:
    return " ".join(text.split())


def _last_message(question: str) -> str:
    """Returns the question of a cell, which holds a longer chat as JSON."""
    with suppress(ValueError, LookupError, TypeError, AttributeError):
        return _words(json.loads(question)[-1]["content"])
    return _words(question)


def _records(path: Path, sheet: str) -> Iterator[tuple[int, dict[str, str]]]:
    """Yields each line's number and its trimmed cells, by their column in lower case."""
    columns = _COLUMNS.get(sheet, ("message", "reply"))
    known = (*columns, "question", "answer")
    for place, record in read_workbook(path, sheet, known, "data.train"):
        try:
            if isinstance(record, Unusable):
                raise record
            cells = {name.lower(): _cell(text, name) for name, text in record.items()}
        except Unusable as error:
            if sheet == TABLE_SHEET:  # The table's own reader refuses this row, or leaves it out.
                continue
            raise _refusal(path, sheet, place.line, f"{error}; correct it, or delete the line") from error
        if missing := [name for name in columns if name not in cells]:
            raise DataError(f"data.train: {path.name}#{sheet}: has no column {missing[0]}; put it back")
        yield place.line, cells | ({"id": cells["id"].lower()} if "id" in cells else {})


def _cell(text: str | None, name: str) -> str:
    """Returns a cell's trimmed text. Raises `Unusable`, but not for a reply, in which a model may write any token."""
    if not text:
        return ""
    return (text if name.lower() == "reply" else checked(text, name)).strip()


def _message(path: Path, line: int, cells: dict[str, str]) -> LabelledMessage:
    if not cells["id"]:
        raise _refusal(path, "messages", line, f"has no id; write that of a row of the table, or {DECLINE}")
    streams = [name for name in MESSAGE_STREAMS if name in cells.get("streams", "").lower()] or list(MESSAGE_STREAMS)
    return LabelledMessage(text=cells["message"], id=cells["id"], means=cells.get("means", ""), streams=streams)


def _held(path: Path, sheet: str, line: int, cells: dict[str, str]) -> dict[str, Any]:
    try:
        details = _Details.model_validate_json(cells.get("details") or "{}").model_dump()
    except ValidationError as error:
        raise _refusal(path, sheet, line, "its details were changed; empty that cell") from error
    messages = [*details.pop("before"), {"role": "user", "content": cells["message"]}]
    return {"row": None} | details | {"messages": messages} | ({"answer": cells["reply"]} if cells["reply"] else {})


def _refusal(path: Path, sheet: str, line: int, what: str) -> DataError:
    return DataError(f"data.train: {path.name}#{sheet}: row {line}: {what}")
