"""Exports the rows that were written about a run's documents, so that users can read and correct them."""

from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from raft_ray.documents.store import ROWS
from raft_ray.errors import ConfigError
from raft_ray.storage.files import check_writable, replacing, writing
from raft_ray.storage.json_files import read_lines, write_lines
from raft_ray.storage.spreadsheets import write_workbook

ENDINGS = (".jsonl", ".xlsx", ".parquet")


def export_document_rows(run_dir: Path, out: Path) -> int:
    """Writes the rows to a new file, which `data.train` reads, and returns their number. Raises `RaftError`."""
    if out.suffix not in ENDINGS:
        raise ConfigError(f"{out}: the rows of documents are exported as {', '.join(ENDINGS)}; name such a file")
    if out.exists():
        raise ConfigError(f"{out}: exists already; name a new file for the export")
    check_writable(out, str(out))
    lines = [line for _, line in read_lines(run_dir / ROWS)]
    with writing(out):
        out.parent.mkdir(parents=True, exist_ok=True)
        if out.suffix == ".xlsx":
            write_workbook({"rows": lines}, out)
        elif out.suffix == ".jsonl":
            write_lines(out, lines)
        else:
            with replacing(out) as new:
                pq.write_table(pa.Table.from_pylist(lines), new)
    return len(lines)
