"""Reads a table by the rules of the release that began a run, which stored no rows before format 3.

The first resume stores the rows that come out, and the run's checkpoint refuses them unless they are the ones that it
was trained on. An evaluation reads them in memory. The stored key `data.reader` names the rules:

| version | what it lacked |
|---|---|
| 4 | test questions without an answer |
| 3 | also trimmed cells, the removal of empty thinking blocks, and a context for the teacher |
| 2 | also inferred columns, lists that are read whole, and choices in the prompt |
| 1 | also tools, reasoning, earlier turns and Windows-1252 |
"""

import glob
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from raft_ray.compat.formats import config_format, originals
from raft_ray.config import ColumnsConfig, DataConfig, settings
from raft_ray.data import BadRow, Check, Row, RowTable, Source
from raft_ray.data.files.readers import has_known_ending, read_file
from raft_ray.data.files.sources import DOMAIN, Split, source_parts
from raft_ray.data.files.text_encodings import WINDOWS
from raft_ray.data.rows import check_rows
from raft_ray.data.standard_records import StandardRecord, standard_records, with_parts
from raft_ray.data.tables.examples import ExampleReader, RowFields
from raft_ray.data.tables.record import row_fields
from raft_ray.data.tally import Tally
from raft_ray.errors import DataError
from raft_ray.models.thinking import begins_with_thinking
from raft_ray.storage.files import home, is_written_table
from raft_ray.storage.json_files import Unusable, read_lines


class _ThirdReader(ExampleReader):
    def _tidy(self, fields: RowFields, *, is_chat: bool) -> RowFields:
        return fields

    def _teacher_context(self, record: dict[str, Any], columns: ColumnsConfig) -> RowFields:
        return {}


class _SecondReader(_ThirdReader):
    def _show_choices(self, fields: RowFields, record: dict[str, Any], columns: ColumnsConfig) -> bool:
        return False


class _FirstReader(ExampleReader):
    def read(self, record: dict[str, Any], columns: ColumnsConfig, *, is_list: bool = False) -> Iterator[RowFields]:
        fields = row_fields(record, columns, with_choices=self._is_test)
        yield fields | {"messages": self._with_system(fields["messages"])}


_READERS = {1: _FirstReader, 2: _SecondReader, 3: _ThirdReader, 4: ExampleReader}


@dataclass(frozen=True)
class OldReader:
    """A function like `raft_ray.data.read_table`, for the run in `folder`."""

    folder: Path
    version: int
    refuses_thinking: bool
    """Whether a training row whose answer begins with thinking is a bad row, since stage 1 would have lost that."""

    def __call__(
        self, source: Source, config: DataConfig, *, split: Split, check: Check | None = None, thinking: bool = False
    ) -> RowTable:
        table = RowTable()
        reader = _READERS[self.version](config, table.tally, is_test=split == "test", thinking=thinking)
        table.write(self._rows(self._records(source, config, split), reader, config, split, check))
        check_rows(table, table.bad, config, source, split)
        return table

    def _records(self, source: Source, config: DataConfig, split: Split) -> Iterator[StandardRecord]:
        # The rows about documents lay beside the run folder, which has a copy of them.
        sources = [source] if isinstance(source, str) else source
        sources = [str(self.folder / Path(each).name) if self._has_copy(Path(each)) else each for each in sources]
        if missing := [each for each in sources if _is_missing_file(each)]:
            raise DataError(
                f"data.{split}={missing[0]}: is missing, and the run in {self.folder} began with a release that kept "
                "no copy of its rows; put the file back, or go to the folder where the run was started"
            )
        encoding = config.encoding or self._encoding()
        if self.version >= 3:
            yield from standard_records(sources, replace(config, encoding=encoding), split, [], guesses=True)
            return
        for name, found in (part for each in sources for part in source_parts(each, config, split)):
            if has_known_ending(path := Path(name)) and path.is_file():  # Without a search for its header or its rows.
                found = read_file(path, f"data.{split}={name}", encoding)
            columns = ColumnsConfig() if name.startswith(DOMAIN) else config.columns
            for place, record in found:
                fields = record if isinstance(record, Unusable) else with_parts(record)
                yield StandardRecord(place if [name] == sources else replace(place, file=name), fields, columns)

    def _encoding(self) -> str:
        """Returns the encoding of the run's tables that are no valid UTF-8. It may have skipped their damaged rows."""
        reasons = (str(line.get("reason")) for _, line in read_lines(self.folder / "bad_rows.jsonl"))
        return "utf-8" if self.version == 1 or any(each.startswith("not UTF-8") for each in reasons) else WINDOWS

    def _has_copy(self, path: Path) -> bool:
        return is_written_table(path) and (self.folder / path.name).exists()

    def _rows(
        self,
        found: Iterator[StandardRecord],
        reader: ExampleReader,
        config: DataConfig,
        split: Split,
        check: Check | None,
    ) -> Iterator[Row | BadRow]:
        index, refuses_thinking = 0, self.refuses_thinking and split == "train"
        for record in found:
            try:
                if isinstance(record.fields, Unusable):
                    raise record.fields
                examples = list(reader.read(record.fields, record.columns, is_list=record.tally[Tally.whole_list] > 0))
            except (Unusable, DataError) as error:
                yield BadRow.of(record.place, error)
                continue
            for fields in (each for each in examples if each["answer"]):
                row = Row(index=index, **vars(record.place), **fields)
                try:
                    if refuses_thinking and begins_with_thinking(row.answer) and not row.fused:
                        raise DataError("thinking in answers is lost in stage 1")
                    if check:
                        check(row)
                except (Unusable, DataError) as error:
                    yield BadRow.of(record.place, error)
                    continue
                yield row
                index += 1
                if split == "train" and index == config.limit:
                    return


def _is_missing_file(source: str) -> bool:
    path = home(source)
    return has_known_ending(path) and "://" not in source and not (path.exists() or glob.has_magic(source))


def old_reader(folder: Path) -> OldReader | None:
    """Returns the reader of the run in `folder`, or None if the run began in format 3 or later, or there is none."""
    paths = (each / "config.yaml" for each in (originals(folder, 1), originals(folder, 2), folder))
    path = next(filter(Path.is_file, paths), None)
    if path is None or not settings.is_stored(path, stored := settings.read(path)):
        return None
    sections: dict[str, Any] = {name: values for name, values in stored.items() if isinstance(values, dict)}
    data, refine = sections.get("data", {}), sections.get("refine", {})
    version = data.get("reader", 1) if config_format(stored) < 3 else None
    if not (isinstance(version, int) and version in _READERS):
        return None
    return OldReader(folder, version, version == 1 and config_format(stored) == 2 and bool(refine.get("enabled")))
