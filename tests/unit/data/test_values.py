"""A file has the same values by itself, in a folder with a card, sliced and streamed."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import datasets
import pyarrow as pa
import pytest

from raft_ray.config import DataConfig
from raft_ray.data import read_table
from raft_ray.data.files.sources import records
from raft_ray.errors import DataError


def values(source: Path | str, **keys: Any) -> list[str]:
    return [repr(record) for _, record in records(str(source), DataConfig(**keys), "train")]


def answers(*values: Any) -> str:
    return "".join(json.dumps({"prompt": "q", "answer": value}) + "\n" for value in values)


@pytest.mark.parametrize(
    ("ending", "text"),
    [
        ("csv", "question,option1,option2,answer\nFrance,Paris,Rome,1\n"),
        ("csv", "prompt,answer\nNA,007\nNone,1.10\nq,12345678901234567890\n"),
        ("csv", "prompt,answer\nFrance?,Paris, of course\n"),
        ("csv.gz", "prompt,answer\n" + "q,007\n" * 2500),
        ("jsonl.zst", answers("007", "1969-07-20")),
        ("tsv", "prompt\tanswer\nq, or so\ttrue\n"),
        ("jsonl", answers("1969-07-20", "2024-03-01T10:00:00+02:00")),
        ("jsonl", answers(["a", "b"], '["red"]', '"Hi"', "42")),
        ("json", '[{"prompt": "q", "answer": 1}, {"prompt": "q", "answer": 1.5}]'),
    ],
    ids=lambda value: value[:20],
)
def test_no_type_is_guessed(tmp_path: Path, ending: str, text: str) -> None:
    file = tmp_path / f"train.{ending}"
    with pa.output_stream(file) as stream:  # It compresses by the ending.
        stream.write(text.encode())
    assert values(tmp_path, train_split="train[:100%]") == values(file)
    (tmp_path / "README.md").write_text("---\nlicense: mit\n---\n")
    assert values(tmp_path) == values(tmp_path, streaming=True) == values(file)


@pytest.mark.parametrize(
    ("name", "text", "option"),
    [
        ("train.json", '{"rows": [{"a": "q", "b": "r"}]}', "field: rows"),
        ("train.json", '{\n"a": "q",\n"b": "r"\n}', ""),
        ("train.csv", "a~b\nq~r\n", "sep: '~'"),
    ],
)
def test_what_only_datasets_can_parse_is_read_with_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, name: str, text: str, option: str
) -> None:
    (tmp_path / name).write_text(text)
    (tmp_path / "README.md").write_text(f"---\nconfigs: [{{config_name: default, data_files: {name}, {option}}}]\n---")
    assert values(tmp_path) == ["{'a': 'q', 'b': 'r'}"]
    assert "has guessed its types" in caplog.text


def read_back(data: datasets.Dataset, folder: Path) -> Iterator[list[str]]:
    """The answers, by each way of keeping a data set."""
    data.save_to_disk(folder / "saved")
    data.to_parquet(folder / "card/train.parquet")
    (folder / "card/README.md").write_text("---\nlicense: mit\n---\n")
    for source in ("saved", "saved/*.arrow", "card", "card/train.parquet"):
        yield [row.answer for row in read_table(str(folder / source), DataConfig(), split="train")]


def test_a_class_label_is_no_place_among_the_choices(tmp_path: Path) -> None:
    towns = ["Paris", "Rome", "Bern"]
    data = datasets.Dataset.from_list([{"question": "q", "choices": towns, "answer": town} for town in towns])
    assert list(read_back(data.class_encode_column("answer"), tmp_path)) == [towns] * 4


def test_values_of_the_type_json_are_decoded(tmp_path: Path) -> None:
    chat = [{"role": "user", "content": [{"type": "text", "text": "q"}]}, {"role": "assistant", "content": "x"}]
    features = datasets.Features(messages=datasets.List({"role": datasets.Value("string"), "content": datasets.Json()}))
    assert list(read_back(datasets.Dataset.from_list([{"messages": chat}], features), tmp_path)) == [["x"]] * 4


def test_digits_count_choices_in_all_rows_or_in_none(tmp_path: Path) -> None:
    (tmp_path / "train.csv").write_text("question,A,B,answer\nFrance?,Rome,Paris,1\n1+1?,1,2,1\n")
    with pytest.raises(DataError, match="line 3: some answers are the number of a choice"):
        read_table(str(tmp_path), DataConfig(), split="train")
    kinds = {"question": "string", "A": "string", "B": "string", "answer": "int64"}
    features = [{"name": name, "dtype": kind} for name, kind in kinds.items()]
    (tmp_path / "README.md").write_text(f"---\ndataset_info:\n  features: {features}\n---\n")
    assert [row.answer for row in read_table(str(tmp_path), DataConfig(), split="train")] == ["Paris", "2"]
