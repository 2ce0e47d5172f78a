"""Stores the rows that were written about a run's documents, as tables that a run reads like any other.

    document_rows.jsonl    every row: question, answer, teacher_context, file, page
    document_train.jsonl   the rows that are trained if the run has no `data.test`
    document_test.jsonl    the others, which are then its test questions
    documents.json         the passages with their numbers of rows, and the notices; it is written last

They are written into a cache beside the run folder, which runs on the same documents share. Each run copies them.
"""

import json
import shutil
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, zip_longest
from pathlib import Path
from typing import Any

from raft_ray.data.run_tables import RunTables
from raft_ray.documents.collection import Collection
from raft_ray.documents.passages import DocumentPassage
from raft_ray.documents.question_writer import WrittenRow
from raft_ray.storage.files import write_whole, writing
from raft_ray.storage.hashing import text_seed
from raft_ray.storage.json_files import write_lines

ROWS = "document_rows.jsonl"
TRAIN = "document_train.jsonl"
TEST = "document_test.jsonl"
SUMMARY = "documents.json"
TEST_SHARE = 0.08
MAX_TEST_ROWS = 100


def write_rows(folder: Path, collection: Collection, rows: Sequence[WrittenRow], refused: Mapping[str, int]) -> None:
    """Writes the files of a finished study."""
    with writing(folder):
        folder.mkdir(exist_ok=True)
    passages = collection.passages
    test = choose_test_rows(rows)
    held = set(test)
    write_lines(folder / ROWS, table_lines(rows, passages))
    write_lines(folder / TRAIN, table_lines((row for row in rows if row not in held), passages))
    lines = zip(table_lines(test, passages), test, strict=True)
    write_lines(folder / TEST, [line | {"answer": row.fact or row.answer} for line, row in lines])
    counts = Counter(row.passage for row in rows)
    summary = {
        "read": collection.describe(),
        "notices": collection.notices,
        "rows": len(rows),
        "refused": dict(Counter(refused).most_common()),
        "passages": [
            {"where": passage.where, "topic": passage.topic, "text": passage.body, "rows": counts[index]}
            for index, passage in enumerate(passages)
        ],
        "test_passages": [row.passage for row in test],
    }
    write_whole(folder / SUMMARY, json.dumps(summary, ensure_ascii=False, indent=1) + "\n", errors="backslashreplace")


def table_lines(rows: Iterable[WrittenRow], passages: Sequence[DocumentPassage]) -> list[dict[str, Any]]:
    """Returns the rows as the lines of a table."""
    return [
        {"question": row.question, "answer": row.answer}
        | {"teacher_context": (passage := passages[row.passage]).text, "file": passage.file, "page": passage.page}
        for row in rows
    ]


def choose_test_rows(rows: Sequence[WrittenRow]) -> list[WrittenRow]:
    """Returns the test questions, spread over the passages. Each sentence keeps two questions for the training.

    Questions for a name or a number come first, since their answers are graded most reliably. Such a question
    is held out only if another one for the same name or number stays.
    """
    left = Counter((row.passage, row.sentence) for row in rows)
    facts_left = Counter((row.passage, row.fact) for row in rows)
    by_passage = defaultdict(list)
    for row in sorted(rows, key=lambda row: (row.fact is None, text_seed(row.question))):
        if left[row.passage, row.sentence] > 2 and (row.fact is None or facts_left[row.passage, row.fact] > 1):
            facts_left[row.passage, row.fact] -= 1
            left[row.passage, row.sentence] -= 1
            by_passage[row.passage].append(row)
    in_turn = filter(None, chain.from_iterable(zip_longest(*by_passage.values())))
    return sorted(list(in_turn)[: min(MAX_TEST_ROWS, int(TEST_SHARE * len(rows)))], key=lambda row: row.passage)


def describe_rows(summary: Mapping[str, Any]) -> str:
    """Says how many rows were written, why the other questions were refused, and how many passages have no row."""
    refused = ", ".join(f"{reason} {count:,}" for reason, count in summary["refused"].items())
    text = f"{summary['rows']:,} questions with answers passed" + (f" (refused: {refused})" if refused else "")
    if uncovered := [passage["where"] for passage in summary["passages"] if not passage["rows"]]:
        text += f"; passages without a question: {len(uncovered):,}, such as one in {uncovered[0]}"
    return text


def keep_copy(tables: RunTables, run_dir: Path) -> None:
    """Copies the files of the rows that this command has had written, if any, into the run folder."""
    if not tables.written:
        return
    folder = Path(tables.written["train"][-1]).parent
    with writing(run_dir):
        for name in (ROWS, TRAIN, TEST, SUMMARY):
            shutil.copyfile(folder / name, run_dir / f".{name}")
            (run_dir / f".{name}").replace(run_dir / name)
