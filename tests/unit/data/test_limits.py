"""Rows and cells above their limits are refused by their place, in little memory."""

import gzip
import json
import resource
from contextlib import contextmanager

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from raft_ray.config import DataConfig, OnBadRow
from raft_ray.data import read_table
from raft_ray.data.files.limits import MAX_CELL, MAX_ROW
from raft_ray.errors import DataError

ROW = '{"question": "Who?", "answer": "Ada"}'


@contextmanager
def memory_cap(size):
    """Lets this process map `size` more bytes."""
    before = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (psutil.Process().memory_info().vms + size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, before)


@pytest.mark.parametrize(
    ("ending", "start", "filling", "message"),
    [
        ("jsonl", '{"question": "', "a", "line 1: the row has more than 16 MB"),
        ("jsonl", f'{ROW}\n{ROW}\n{{"question": "', "a", "line 3: the row has more than 16 MB"),
        ("json", f'[{ROW}, {{"question": "', "a", "row 2: the row has more than 16 MB"),
        ("json", '{"rows": [', "0,", "one JSON object above the limit of 200 MB"),
        ("json", '{\n"rows": [\n', "0," * 5000 + "\n", "one JSON object above the limit of 200 MB"),
        ("csv", "question,answer\nWho?,", "a", "line 2: the row has more than 16 MB, .* remove it$"),
        ("csv", "", "é", "line 1: the row has more than 16 MB"),
    ],
    ids=["first line", "later line", "array", "object", "indented object", "cell", "header"],
)
def test_a_small_file_that_unpacks_to_gigabytes_is_refused(tmp_path, ending, start, filling, message):
    path = tmp_path / f"rows.{ending}.gz"
    megabyte = gzip.compress((filling * (10**6 // len(filling))).encode())
    path.write_bytes(gzip.compress(start.encode()) + megabyte * 3000)

    with memory_cap(2**30), pytest.raises(DataError, match=message):
        read_table(str(path), DataConfig(), split="train")


def test_a_quotation_mark_that_stays_open_in_a_large_table_is_named(tmp_path):
    path = tmp_path / "rows.csv"
    path.write_text('question,answer\nWho?,"Ada\n' + f"Where?,{'a' * 1000}\n" * (MAX_ROW // 1000))

    with pytest.raises(DataError, match=r"line 2: .*, or close a quotation mark that opens there"):
        read_table(str(path), DataConfig(), split="train")


@pytest.mark.parametrize("ending", ["csv", "jsonl", "parquet"])
def test_a_cell_above_the_limit_makes_a_bad_row(tmp_path, ending):
    path = tmp_path / f"rows.{ending}"
    rows = [{"question": "Who?", "answer": "a" * (MAX_CELL + 1)}, {"question": "Where?", "answer": "Oslo"}]
    if ending == "parquet":
        pq.write_table(pa.Table.from_pylist(rows), path)
    else:
        lines = map(json.dumps, rows) if ending == "jsonl" else map(",".join, [rows[0], *map(dict.values, rows)])
        path.write_text("\n".join(lines))
    table = read_table(str(path), DataConfig(on_bad_row=OnBadRow.skip), split="train")

    assert [row.answer for row in table] == ["Oslo"]
    assert table.bad[0].reason.startswith("field 'answer' has 2,000,001 characters, and the limit is 2,000,000")
