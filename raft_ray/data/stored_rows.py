"""Writes a table to a Parquet file of the run folder, and reads it back exactly as it was.

The file's metadata says what the table was read from, so that a run notices when its keys or the user's files change.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from itertools import islice
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from pydantic import TypeAdapter

from raft_ray.data.row_table import ROW_SCHEMA, RowTable
from raft_ray.data.rows import BadRow, Row
from raft_ray.errors import DataError, first_line
from raft_ray.storage.files import not_linked, replacing, writing

_BATCH = 512
_METADATA = b"source"


@dataclass(frozen=True)
class Reading:
    """What a table was read from, and what was found beside its good rows."""

    keys: dict[str, Any]
    """The config values that decide the rows."""
    files: dict[str, str]
    """A stamp of each local file's content, by its name."""
    bad: list[BadRow]
    notices: list[str]
    folder: str | None = None
    """The working directory, against which the relative names were read. Earlier releases did not store it."""
    folder_from_run: str | None = None
    """The way from the run folder to `folder`, which stays the same if both are moved together."""


def write_table(table: RowTable, reading: Reading, path: Path) -> None:
    """Atomically writes `table` to `path`. Raises `RaftError`."""
    schema = ROW_SCHEMA.with_metadata({_METADATA: json.dumps(asdict(reading))})
    rows = iter(table)
    with writing(path):
        not_linked(path.parent).mkdir(exist_ok=True)
        with replacing(path) as new, pq.ParquetWriter(new, schema, compression="zstd") as file:
            while batch := [vars(row) for row in islice(rows, _BATCH)]:
                file.write(pa.RecordBatch.from_pylist(batch, schema=schema))


def stored_reading(path: Path) -> Reading:
    """Returns the metadata of a stored table. Raises `DataError`."""
    with _opened(path) as file:
        return TypeAdapter(Reading).validate_python(json.loads((file.schema_arrow.metadata or {})[_METADATA]))


def stored_table(path: Path) -> RowTable:
    """Returns the table that `write_table` has stored. Raises `DataError`."""
    table, reading = RowTable(), stored_reading(path)
    table.bad, table.notices = reading.bad, reading.notices
    table.write(_stored_rows(path))
    return table


def _stored_rows(path: Path) -> Iterator[Row]:
    with _opened(path) as file:
        # Earlier releases stored no domain.
        columns = [name for name in ROW_SCHEMA.names if name != "domain" or name in file.schema_arrow.names]
        batches = file.iter_batches(_BATCH, columns=columns, use_threads=False)
        for index, record in enumerate(record for batch in batches for record in batch.to_pylist()):
            yield Row(index=index, **record)


@contextmanager
def _opened(path: Path) -> Iterator[pq.ParquetFile]:
    try:
        with pq.ParquetFile(path, pre_buffer=False) as file:
            yield file
    except (pa.ArrowException, OSError, KeyError, ValueError, TypeError) as error:
        raise DataError(
            f"{path}: cannot be read ({first_line(error)}); put it back, or remove it to read its source again"
        ) from error
