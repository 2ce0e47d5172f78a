"""New runs trim and compose a table's cells and drop empty thinking, and stored runs keep their rows."""

import json

import pytest
from chat_fixture import reply, user

from raft_ray.config import DataConfig, settings
from raft_ray.config.resume import settle_names
from raft_ray.data import read_table

CODE = "    total = 0\n    return total"
EMPTY = "<think>\n\n</think>\n\n"


def read(tmp_path, record, config=None):
    (tmp_path / "rows.jsonl").write_text(json.dumps(record))
    return list(read_table(str(tmp_path / "rows.jsonl"), config or DataConfig(), split="train"))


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
    keys = [f"run.dir={tmp_path}"]
    settings.save(settings.load("smoke", [*keys, "data.reader=3"]), tmp_path / "config.yaml")
    config = settings.load("smoke", [*keys, "run.resume=true"])
    settle_names(config, keys)

    (row,) = read(tmp_path, {"question": "When?", "answer": f"{EMPTY}Cafe\u0301"}, config.data)
    assert row.answer == f"{EMPTY}Cafe\u0301"
