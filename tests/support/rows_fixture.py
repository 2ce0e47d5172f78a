"""Files of records, and the rows of a source in memory, good and bad, as they are before they go into a table."""

import json
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any

from actors.migration.old_readers import OldReader
from raft_ray.config import DataConfig, OnBadRow
from raft_ray.data import BadRow, Check, Row, RowTable, Source
from raft_ray.data.files.sources import Split
from raft_ray.data.rows import check_rows, iterate


def write_jsonl(path: Path, *records: Any) -> str:
    """Records as JSON lines; bytes go into the file as they are."""
    lines = [record if isinstance(record, bytes) else json.dumps(record).encode() for record in records]
    path.write_bytes(b"".join(line + b"\n" for line in lines))
    return str(path)


def read_rows(
    source: Source, config: DataConfig, *, split: Split, check: Check | None = None
) -> tuple[list[Row], list[BadRow]]:
    """Raises `DataError` as `read_table` does with `data.on_bad_row=skip`."""
    found = list(iterate(source, config, split=split, unread=Counter(), check=check))
    rows = [row for row in found if isinstance(row, Row)]
    bad = [row for row in found if isinstance(row, BadRow)]
    check_rows(rows, bad, replace(config, on_bad_row=OnBadRow.skip), source, split)
    return rows, bad


def read_as_release(version: int, source: Source, **keys: Any) -> RowTable:
    """Reads training rows as a run did whose `data.reader` was `version`."""
    return OldReader(Path(), version, refuses_thinking=version == 1)(source, DataConfig(**keys), split="train")
