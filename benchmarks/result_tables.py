"""The three tables of `make results`, cut from public data sets.

The folder holds each data set as JSON lines with `question` and `answer`, under the names below. The facts and the
prose are tested on the training rows, in questions that a language model reworded.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any, NamedTuple

LABELS = "business_banking77"
FACTS = "web_webquestions"
PROSE = "science_medquad"

_PROSE_WORDINGS = {
    r"How many people are affected by (.+?) \?": r"How common is \1?",
    r"Is (.+?) inherited \?": r"How is \1 passed on in families?",
    r"What is \(are\) (.+?) \?": r"Explain \1 to me.",
    r"What is the outlook for (.+?) \?": r"What prognosis do people with \1 have?",
    r"What are the treatments for (.+?) \?": r"How is \1 treated?",
}

Records = list[dict[str, Any]]


class Splits(NamedTuple):
    train: Records
    test: Records


def load_tables(folder: Path) -> dict[str, Splits]:
    return {"labels": _labels(folder), "facts": _facts(folder), "prose": _prose(folder)}


def _labels(folder: Path) -> Splits:
    train, test = (_read(folder / LABELS / f"{split}.jsonl") for split in Splits._fields)
    labels = list(dict.fromkeys(row["answer"] for row in train))[:20]
    return Splits(
        _spread([row for row in train if row["answer"] in labels], 240),
        _spread([row for row in test if row["answer"] in labels], 200),
    )


def _facts(folder: Path) -> Splits:
    path = folder / FACTS / "train.jsonl"
    train = _spread(_read(path), 60)
    if "bob marley" not in train[-1]["question"]:
        raise ValueError(f"{path}: the test questions were written for its 2,834 training rows in their usual order")
    questions = (Path(__file__).parent / "results" / "facts_questions.txt").read_text().splitlines()
    return Splits(train, [row | {"question": question} for row, question in zip(train, questions, strict=True)])


def _prose(folder: Path) -> Splits:
    """Returns eight answers of one to three sentences for each kind of question."""
    rows = {row["question"]: row for row in _read(folder / PROSE / "train.jsonl")}.values()
    short = [row for row in rows if row["answer"].count(". ") < 3 and 8 <= len(row["answer"].split()) <= 60]
    table = Splits([], [])
    for pattern, reworded in _PROSE_WORDINGS.items():
        for row in _spread([row for row in short if re.fullmatch(pattern, row["question"])], 8):
            table.train.append(row)
            table.test.append(row | {"question": re.sub(pattern, reworded, row["question"])})
    return table


def _read(path: Path) -> Records:
    return [json.loads(line) for line in path.read_bytes().splitlines()]


def _spread(rows: Records, count: int) -> Records:
    if len(rows) < count:
        raise ValueError(f"a table needs {count} rows of one kind, and the data set has {len(rows)}")
    return [rows[index * len(rows) // count] for index in range(count)]
