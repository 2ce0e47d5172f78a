"""Sources become rows; what cannot be a row is reported with its line and the reason."""

import json
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Any

import huggingface_hub.constants
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rows_fixture import read_rows, write_jsonl

from raft_ray.config import ColumnsConfig, DataConfig
from raft_ray.data import BadRow, length_check, write_bad_rows
from raft_ray.data.rows import check_rows
from raft_ray.data.tables.record import USUAL_FIELDS, row_fields, unread_fields
from raft_ray.errors import DataError
from raft_ray.storage.json_files import Unusable

GOOD = {"prompt": "What is 2 + 2?", "answer": "4"}
CHAT = [
    {"role": "system", "content": "Be brief."},
    {"role": "user", "content": "Hello"},
    {"role": "assistant", "content": "Hi."},
    {"role": "user", "content": "What is 2 + 2?"},
    {"role": "assistant", "content": "4"},
]


def reasons(bad: list[BadRow]) -> dict[int, str]:
    return {row.line: row.reason for row in bad}


def words(messages: list[dict[str, str]], answer: str) -> tuple[int, int]:
    return sum(len(message["content"].split()) for message in messages), len(answer.split())


# What is read


@settings(deadline=None)
@given(lines=st.lists(st.binary().filter(lambda line: b"\n" not in line), max_size=6))
def test_whatever_bytes_a_jsonl_file_holds_its_good_rows_are_read(
    lines: list[bytes], tmp_path_factory: pytest.TempPathFactory
) -> None:
    source = write_jsonl(tmp_path_factory.mktemp("data") / "rows.jsonl", GOOD, *lines, GOOD)
    rows, bad = read_rows(source, DataConfig(), split="train")
    assert [row.line for row in rows] == [1, len(lines) + 2]
    marked = [line.removeprefix(b"\xef\xbb\xbf") for line in lines]
    assert [row.line for row in bad] == [number for number, line in enumerate(marked, start=2) if line.strip()]


@pytest.mark.parametrize("record", [GOOD, {"messages": CHAT}, {"instruction": "q", "choices": ["a", "b"], "answer": 1}])
def test_whatever_a_known_field_holds_the_record_is_a_row_or_a_bad_row(record: dict[str, Any]) -> None:
    plain: list[Any] = [None, True, 1, 0.5, "", "A", "²", "9" * 5000, [], {}, [1], [None, "a"], [[]], [{}], {"a": 1}]
    objects = ({"text": ["a", "b"], "label": ["A", "B"]}, CHAT[1], {"from": "human", "value": "q"})
    nested = [each | {key: value} for each in objects for key in each for value in plain]
    nested += [CHAT[1] | {"content": [{"type": "text", key: value}]} for key in ("type", "text") for value in plain]
    values = [*plain, *nested, *([each, CHAT[2]] for each in nested)]
    for name, value in product([*USUAL_FIELDS, "A", "label", "fused", "rewrite", "accepted", "images"], values):
        with suppress(Unusable):
            changed = record | {name: value}
            unread_fields(changed, row_fields(changed, ColumnsConfig(), with_choices=True))


def test_field_names_come_from_the_config_and_a_fused_field_made_elsewhere_is_kept(tmp_path: Path) -> None:
    fused = {"fused": "It is 4.", "rewrite": "Four."}
    source = write_jsonl(tmp_path / "a.jsonl", {"q": "2 + 2?", "a": "4", "all": ["four", "4"], **fused})
    config = DataConfig(columns=ColumnsConfig(prompt="q", answer="a", answers="all"))
    (row,), _ = read_rows(source, config, split="train")
    assert (row.prompt, row.answer, row.answers) == ("2 + 2?", "4", ["4", "four"])
    assert (row.rewrite, row.fused) == ("Four.", "It is 4.")


def test_a_test_question_may_name_choices(tmp_path: Path) -> None:
    row = {"prompt": "Which?", "answer": "b", "choices": ["a", "b"]}
    path = write_jsonl(tmp_path / "t.jsonl", row, {"prompt": "What?", "answer": "c"})
    rows, bad = read_rows(path, DataConfig(), split="test")
    assert [one.choices for one in rows] == [["a", "b"], None]
    assert bad == []
    by_label = {"text": ["a", "b"], "label": ["1", "2"]}
    for named in ({"answer": 1}, {"answer": "B"}, {"answer": "2", "choices": by_label}):
        ((one,), _) = read_rows(write_jsonl(tmp_path / "n.jsonl", {**row, **named}), DataConfig(), split="test")
        assert (one.answers, one.choices) == (["b"], ["a", "b"])
    lettered = write_jsonl(tmp_path / "n.jsonl", {**row, "prompt": "Which?\nA. a\nB. b", "answer": "B"})
    ((one,), _) = read_rows(lettered, DataConfig(), split="test")
    assert (one.answers, one.choices) == (["B"], ["A", "B"])
    chat = [{"role": "user", "content": "Which?"}, {"role": "assistant", "content": "B"}]
    with pytest.raises(DataError, match="none of the texts in 'choices'"):
        read_rows(
            write_jsonl(tmp_path / "n.jsonl", {"messages": chat, "choices": ["a", "b"]}), DataConfig(), split="test"
        )
    by_letter = write_jsonl(tmp_path / "l.jsonl", {**row, "choices": {"A": "a", "B": "b", "C": None}})
    assert read_rows(by_letter, DataConfig(), split="test")[0][0].choices == ["a", "b"]
    # Training has no use for them, whatever they look like.
    rows, bad = read_rows(
        write_jsonl(tmp_path / "u.jsonl", {**row, "choices": {"text": []}}), DataConfig(), split="train"
    )
    assert ([one.choices for one in rows], bad) == ([None], [])


@pytest.mark.parametrize(
    ("choices", "reason"),
    [
        (["a"], "not a list of two or more texts"),
        ("ab", "not a list of two or more texts"),
        (["a", 1], "item 2 of 'choices' is not text"),
        (["b", "a", "b"], "names a choice twice"),
        (["a", "c"], "the answer is none of the texts in 'choices'"),
    ],
)
def test_choices_that_cannot_be_used_are_told(tmp_path: Path, choices: Any, reason: str) -> None:
    good = {"prompt": "What?", "answer": "c"}
    path = write_jsonl(tmp_path / "t.jsonl", good, {"prompt": "Which?", "answer": "b", "choices": choices})
    _, bad = read_rows(path, DataConfig(), split="test")
    assert [(row.line, reason in row.reason) for row in bad] == [(2, True)]


def test_the_limit_takes_the_first_good_rows_of_the_training_set_only(tmp_path: Path) -> None:
    source = write_jsonl(tmp_path / "a.jsonl", GOOD, b"broken", *[GOOD] * 5)
    config = DataConfig(limit=3)
    train, bad = read_rows(source, config, split="train")
    assert ([row.line for row in train], reasons(bad).keys()) == ([1, 3, 4], {2})
    assert len(read_rows(source, config, split="test")[0]) == 6


def test_a_parquet_file_is_read_with_its_lists_and_nulls(tmp_path: Path) -> None:
    table = pa.Table.from_pylist(
        [{**GOOD, "answers": ["4", "four"]}, {"prompt": "x?", "answer": None, "answers": None}, {**GOOD}]
    )
    pq.write_table(table, tmp_path / "a.parquet")
    rows, bad = read_rows(str(tmp_path / "a.parquet"), DataConfig(), split="test")
    assert [(row.line, row.answers) for row in rows] == [(1, ["4", "four"]), (2, []), (3, ["4"])]
    assert not bad


def test_what_python_cannot_hold_of_a_parquet_file_is_a_bad_row(tmp_path: Path) -> None:
    days, answers = pa.array([0, 2**30, 0, 0], pa.date32()), pa.array([b"a", b"a", b"\xff", b"c"]).view(pa.string())
    pq.write_table(pa.table({"prompt": ["q"] * 4, "answer": answers, "day": days}), tmp_path / "a.parquet")
    rows, bad = read_rows(str(tmp_path / "a.parquet"), DataConfig(), split="train")
    assert [row.line for row in rows] == [1, 4]
    assert "has a value that cannot be read" in reasons(bad)[2]
    assert reasons(bad)[3] == "not UTF-8"


@pytest.mark.parametrize(("split", "key"), [("train", "input"), ("test", "answers"), ("test", "choices")])
def test_a_named_field_that_no_row_has_is_refused(tmp_path: Path, split: Any, key: str) -> None:
    source = write_jsonl(tmp_path / "a.jsonl", GOOD, {**GOOD, "here": ["4", "5"] if split == "test" else "x"})

    def rows(name: str) -> int:
        config = DataConfig(train=source, test=source, columns=ColumnsConfig(**{key: name}))
        return len(read_rows(source, config, split=split)[0])

    assert rows("here") == 2
    with pytest.raises(DataError, match=rf"data\.columns\.{key}=typo: no row of data\.{split}=.* has this field"):
        rows("typo")


def test_two_columns_of_one_name_in_a_parquet_file_are_refused(tmp_path: Path) -> None:
    pq.write_table(pa.table([["q"], ["a"], ["b"]], names=["prompt", "answer", "answer"]), tmp_path / "a.parquet")
    with pytest.raises(DataError, match=r"a\.parquet: there are two columns 'answer'"):
        read_rows(str(tmp_path / "a.parquet"), DataConfig(), split="train")


def write_refined(folder: Path) -> list[dict[str, Any]]:
    """Three rows in two parts; the second one's rewrite was refused."""
    records = [
        {
            "messages": CHAT[:-1],
            "prompt": CHAT[-2]["content"],
            "answer": f"gold {number}",
            "answers": [f"gold {number}", "other"],
            "rewrite": None if number == 1 else f"rewrite {number}",
            "accepted": number != 1,
            "fused": f"fused {number}",
        }
        for number in range(3)
    ]
    folder.mkdir(parents=True)
    for part, rows in enumerate((records[:2], records[2:])):
        pq.write_table(pa.Table.from_pylist(rows), folder / f"part-{part:08d}.parquet")
    return records


# The names of the file that was refined do not matter any more.
@pytest.mark.parametrize(
    "config", [DataConfig(), DataConfig(columns=ColumnsConfig(prompt="q", answer="a", messages="m"))]
)
def test_a_folder_of_refined_parts_gives_all_rows_with_rewrite_and_fused_answer(
    tmp_path: Path, config: DataConfig
) -> None:
    records = write_refined(tmp_path / "refined")
    rows, bad = read_rows(str(tmp_path / "refined"), config, split="train")
    assert bad == []
    assert [row.index for row in rows] == [0, 1, 2]
    for row, record in zip(rows, records, strict=True):
        for name in ("messages", "prompt", "answer", "answers", "rewrite", "fused"):
            assert getattr(row, name) == record[name]


def test_a_run_folder_is_answered_with_the_folder_that_is_meant(tmp_path: Path) -> None:
    write_refined(tmp_path / "run" / "refined")
    with pytest.raises(DataError, match=r"run folder; its rows are in .*refined"):
        read_rows(str(tmp_path / "run"), DataConfig(), split="train")


def test_a_hugging_face_folder_is_loaded_by_split(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("datasets.config.HF_DATASETS_CACHE", str(tmp_path / "cache"))
    folder = tmp_path / "set"
    folder.mkdir()
    write_jsonl(folder / "train.jsonl", *[GOOD] * 3, {"prompt": "", "answer": "x"})
    write_jsonl(folder / "validation.jsonl", {"prompt": "Who?", "answer": "me"})
    rows, bad = read_rows(str(folder), DataConfig(), split="train")
    assert (len(rows), reasons(bad)) == (3, {4: "prompt is empty"})
    (row,), _ = read_rows(str(folder), DataConfig(test_split="validation"), split="test")
    assert (row.prompt, row.answer) == ("Who?", "me")
    with pytest.raises(DataError, match=r"data\.test=.*data\.test_split \(test\)"):
        read_rows(str(folder), DataConfig(), split="test")


def test_an_unreachable_hub_is_named_with_the_fix(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(huggingface_hub.constants, "HF_HUB_OFFLINE", True)
    monkeypatch.setattr("datasets.config.HF_HUB_OFFLINE", True)
    with pytest.raises(DataError, match=r"data\.train=raft-ray/none:main: .*connection to the hub") as caught:
        read_rows("raft-ray/none:main", DataConfig(), split="train")
    assert "\n" not in str(caught.value)


def test_a_domain_is_a_source(tmp_path: Path) -> None:
    train, _ = read_rows("domain:chemistry", DataConfig(limit=10), split="train")
    test, _ = read_rows("domain:chemistry", DataConfig(), split="test")
    assert len(train) == 10
    assert [row.answer for row in train] == [row.answer for row in test[:20:2]]
    assert all(a.prompt != b.prompt for a, b in zip(train, test, strict=False))
    named = DataConfig(columns=ColumnsConfig(prompt="Frage", answer="Antwort"))  # those of a user's training rows
    for source in ("domain:chemistry", ["domain:chemistry"]):
        assert read_rows(source, named, split="test")[0] == test


# What is refused


def test_rows_beyond_the_token_limits_are_bad(tmp_path: Path) -> None:
    source = write_jsonl(
        tmp_path / "a.jsonl",
        {"prompt": "one two three", "answer": "a b"},
        {"prompt": "one two three four", "answer": "a"},
        {"prompt": "one", "answer": "a b c"},
        {"prompt": "one", "answer": "a", "fused": "a b c d"},
    )
    check = length_check(DataConfig(max_prompt=3, max_answer=2), words)
    rows, bad = read_rows(source, DataConfig(), split="train", check=check)
    assert [row.line for row in rows] == [1]
    assert reasons(bad) == {
        2: "prompt has 4 tokens, data.max_prompt is 3",
        3: "answer has 3 tokens, data.max_answer is 2",
        4: "fused answer has 4 tokens, data.max_answer is 2",
    }


def test_bad_rows_stop_the_run_with_what_is_wrong_and_the_fix() -> None:
    reasons = ["answer is empty", "not UTF-8", "answer is empty", *(f"prompt has {n} tokens" for n in range(6))]
    bad = [BadRow(line, "line", reason=reason) for line, reason in enumerate(reasons, start=2)]
    with pytest.raises(DataError) as caught:
        check_rows(["a good one"], bad, DataConfig(), "my.jsonl", "train")
    message = str(caught.value)
    assert message.startswith("data.train=my.jsonl: 9 of 10 rows cannot be used (line 2 and 1 more: answer is empty; ")
    assert "; line 3: not UTF-8; line 5: " in message
    assert "line 7: prompt has 2 tokens; ...)" in message
    assert message.endswith("data.on_bad_row=skip")
    assert "\n" not in message


def test_bad_rows_are_written_one_a_line(tmp_path: Path) -> None:
    path = tmp_path / "run" / "bad_rows.jsonl"
    write_bad_rows([BadRow(9, reason="old")], path)
    write_bad_rows([BadRow(3, reason="not UTF-8"), BadRow(7, reason="ž is missing")], path)
    lines = path.read_text(encoding="utf-8").splitlines()
    assert [json.loads(line) for line in lines] == [
        {"line": 3, "reason": "not UTF-8"},
        {"line": 7, "reason": "ž is missing"},
    ]
