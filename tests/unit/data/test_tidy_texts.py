"""New runs trim and compose a table's cells and drop empty thinking, and stored runs keep their rows."""

import json

import pytest
from chat_fixture import reply, user
from rows_fixture import read_as_release

from raft_ray.config import DataConfig
from raft_ray.data import read_table

CODE = "    total = 0\n    return total"
EMPTY = "<think>\n\n</think>\n\n"


def read(tmp_path, record):
    (tmp_path / "rows.jsonl").write_text(json.dumps(record))
    return list(read_table(str(tmp_path / "rows.jsonl"), DataConfig(), split="train"))


@pytest.mark.parametrize(
    ("cell", "text"),
    [
        (" On Mondays. ", "On Mondays."),
        ("Cafe\u0301\u00a0", "Caf\u00e9"),
        (" 1. Go\n2. Stop\n", "1. Go\n2. Stop"),
        (CODE, CODE),
    ],
)
def test_cells_are_trimmed_and_composed(tmp_path, cell, text):
    (row,) = read(tmp_path, {"question": cell, "answer": cell})

    assert (row.prompt, row.answer, row.answers) == (text, text, [text])


def test_an_empty_thinking_block_is_no_thinking_in_any_reply(tmp_path):
    chat = [user(f"{EMPTY}When?"), reply(f"{EMPTY}Monday"), user("Why?"), reply(f"{EMPTY}Write {EMPTY}first.")]
    first, second = read(tmp_path, {"messages": chat})

    assert (first.prompt, first.answer, second.answer) == (f"{EMPTY}When?", "Monday", f"Write {EMPTY}first.")


def test_a_stored_run_resumes_on_its_cells_as_written(tmp_path):
    (tmp_path / "rows.jsonl").write_text(json.dumps({"question": "When?", "answer": f"{EMPTY}Cafe\u0301"}))
    (row,) = read_as_release(3, str(tmp_path / "rows.jsonl"))

    assert row.answer == f"{EMPTY}Cafe\u0301"
