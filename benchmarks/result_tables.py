"""The tables of `make results`, cut from public data sets.

The folder holds each data set as JSON lines with `question` and `answer`, under the names below. The facts and the
prose are tested on the training rows, in questions that a language model reworded. The documents have a `title`, a
`document` and the `questions` that people wrote about it.
"""

import json
import re
from pathlib import Path
from typing import Any, NamedTuple

LABELS = "business_banking77"
FACTS = "web_webquestions"
PROSE = "science_medquad"
WIKI = "documents_wiki/passages.jsonl"
STORIES = "documents_stories/stories.jsonl"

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
    prose = _prose(folder)
    return {
        "labels": _labels(folder),
        "facts": _facts(folder),
        "prose": prose,
        "half-prose": Splits(prose.train[::2], prose.test[::2]),
        "documents": _documents(folder),
    }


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


def _documents(folder: Path) -> Splits:
    """Returns ten passages of Wikipedia and three stories, with the questions that make sense without them."""
    table = Splits([], [])
    for each in [*_read(folder / WIKI)[:10], *_read(folder / STORIES)[:3]]:
        title, text = each["title"], each["document"]
        table.train.append({"title": title, "text": text})
        table.test.extend(
            {
                "question": asked.get("standalone_question") or f"{title}: {asked['question']}",
                "answers": asked["answers"],
                "teacher_context": f"{title}\n\n{text}",
            }
            for asked in each["questions"]
            if not asked.get("standalone_gives_answer")
        )
    return table


def _read(path: Path) -> Records:
    return [json.loads(line) for line in path.read_bytes().splitlines()]


def _spread(rows: Records, count: int) -> Records:
    if len(rows) < count:
        raise ValueError(f"a table needs {count} rows of one kind, and the data set has {len(rows)}")
    return [rows[index * len(rows) // count] for index in range(count)]
