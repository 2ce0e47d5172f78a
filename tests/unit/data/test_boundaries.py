"""Which files are one table, and which lines one row: where that is misjudged, rows are lost or made up."""

from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from raft_ray.config import DataConfig, OnBadRow
from raft_ray.data import Row, read_table
from raft_ray.data.files.sources import Split
from raft_ray.errors import DataError


def rows(source: Path, split: Split = "train") -> list[Row]:
    return list(read_table(str(source), DataConfig(on_bad_row=OnBadRow.skip), split=split))


def write(folder: Path, *names: str) -> None:
    """Files of one row each, whose prompt is the file's name."""
    for name in names:
        (folder / name).parent.mkdir(exist_ok=True)
        pq.write_table(pa.Table.from_pylist([{"prompt": name, "answer": "a"}]), folder / name)


@pytest.mark.parametrize("split", ["train", "test"])
@pytest.mark.parametrize("name", ["part-0000{}-3f-c000.snappy", "part-{}", "part.{}", "part-r-0{}", "part-{}1234567"])
def test_parts_of_a_table_are_read_as_any_split_and_rows_are_named_by_file(
    name: str, split: Split, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    names = [f"{name.format(digit)}.parquet" for digit in "0a"]
    write(tmp_path, *names, "_SUCCESS", "._SUCCESS.crc", "README.md")
    assert [row.where for row in rows(tmp_path, split)] == [f"row 1 of {tmp_path / name}" for name in names]
    assert not caplog.text


def test_files_beside_parts_are_read_too(tmp_path: Path) -> None:
    names = {"part-0.parquet", "extra.parquet", "more/part-1.parquet"}
    write(tmp_path, *names)
    assert {row.prompt for row in rows(tmp_path)} == names


@pytest.mark.parametrize("name", ["part-{}.parquet", "part-0-{}.parquet"])
def test_parts_that_are_named_by_split_stay_apart(name: str, tmp_path: Path) -> None:
    write(tmp_path, name.format("train"), name.format("test"))
    for split in ("train", "test"):
        assert [row.prompt for row in rows(tmp_path, split)] == [name.format(split)]


@pytest.mark.parametrize("held_out", ["test", "val", "dev", "eval"])
def test_a_part_that_is_held_out_is_not_trained_on(held_out: str, tmp_path: Path) -> None:
    write(tmp_path, "part-0.parquet", f"part-0-{held_out}.parquet")
    with pytest.raises(DataError, match="train"):
        rows(tmp_path)


@pytest.mark.parametrize("name", ["_delta_log", ".hoodie", "_temporary"])
def test_a_table_whose_files_are_not_its_rows_is_refused(name: str, tmp_path: Path) -> None:
    write(tmp_path, "part-00000.parquet")
    (tmp_path / name).mkdir()
    with pytest.raises(DataError, match=f"{name} shows a .*; write its rows to a new folder"):
        rows(tmp_path)


@pytest.mark.parametrize(
    "text",
    [
        'prompt\tanswer\nq1\t"To be or not\nq2\ta2\nq3\tIt is 12"\nq4\ta4\n',
        'prompt,answer\nq,"a "b" c\nfoo, bar\nend"\nq,a\n',
        'prompt,answer\nq1,"open\nq2,a2\nq3,"a3"\nq4,a4\n',
    ],
)
def test_a_row_whose_end_is_not_certain_cannot_be_skipped(text: str, tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text(text)
    with pytest.raises(DataError, match="line 2: its quotation marks make the end of the row ambiguous"):
        rows(tmp_path / "a.csv")


def test_code_with_tabs_is_one_field_and_the_next_row_is_named_by_its_line(tmp_path: Path) -> None:
    (tmp_path / "a.tsv").write_text('prompt\tanswer\nq\t"def f():\n\treturn 1"\nr\tb\n')
    found = [(row.where, row.answer) for row in rows(tmp_path / "a.tsv")]
    assert found == [("line 2", "def f():\n\treturn 1"), ("line 4", "b")]
