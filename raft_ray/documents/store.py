"""Stores the rows that were written about a run's documents, as a table that a run reads like any other.

    document_rows.jsonl    every row: question, answer, teacher_context, file, page
    documents.json         the passages with their numbers of rows, and the notices; it is written last

They are written into a cache beside the run folder, which runs on the same documents share. Each run copies them.
"""

import json
import shutil
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from raft_ray.data.run_tables import RunTables
from raft_ray.documents.collection import Collection
from raft_ray.documents.passages import DocumentPassage
from raft_ray.documents.question_writer import WrittenRow
from raft_ray.storage.files import write_whole, writing
from raft_ray.storage.json_files import write_lines

ROWS = "document_rows.jsonl"
SUMMARY = "documents.json"


def write_rows(folder: Path, collection: Collection, rows: Sequence[WrittenRow], refused: Mapping[str, int]) -> None:
    """Writes the rows and their summary into `folder`."""
    with writing(folder):
        folder.mkdir(exist_ok=True)
    passages = collection.passages
    write_lines(folder / ROWS, table_lines(rows, passages))
    taught = {(row.passage, row.answer) for row in rows}
    answers = [(index, answer.taught) for index, passage in enumerate(passages) for answer in passage.answers]
    counts = Counter(row.passage for row in rows)
    summary = {
        "read": collection.describe(),
        "notices": collection.notices,
        "rows": len(rows),
        "refused": dict(Counter(refused).most_common()),
        "untrained": [text for index, text in answers if (index, text) not in taught],
        "passages": [
            {"where": passage.where, "topic": passage.topic, "text": passage.body, "rows": counts[index]}
            for index, passage in enumerate(passages)
        ],
    }
    write_whole(folder / SUMMARY, json.dumps(summary, ensure_ascii=False, indent=1) + "\n", errors="backslashreplace")


def table_lines(rows: Iterable[WrittenRow], passages: Sequence[DocumentPassage]) -> list[dict[str, Any]]:
    """Returns the rows as the lines of a table."""
    return [
        {"question": row.question, "answer": row.answer}
        | {"teacher_context": (passage := passages[row.passage]).text, "file": passage.file, "page": passage.page}
        for row in rows
    ]


def describe_rows(summary: Mapping[str, Any]) -> str:
    """Says how many rows were written, why the other questions were refused, and how much text has no row."""
    refused = ", ".join(f"{reason} {count:,}" for reason, count in summary["refused"].items())
    text = f"{summary['rows']:,} questions with answers passed" + (f" (refused: {refused})" if refused else "")
    if uncovered := [passage["where"] for passage in summary["passages"] if not passage["rows"]]:
        text += f"; passages without a question: {len(uncovered):,}, such as one in {uncovered[0]}"
    if untrained := summary.get("untrained"):
        text += f"; sentences without a question, which are not trained: {len(untrained):,}, listed in {SUMMARY}"
    return text


def keep_copy(tables: RunTables, run_dir: Path) -> None:
    """Copies the files of the rows that this command has had written, if any, into the run folder."""
    if not tables.written:
        return
    folder = Path(tables.written["train"][-1]).parent
    with writing(run_dir):
        for name in (ROWS, SUMMARY):
            shutil.copyfile(folder / name, run_dir / f".{name}")
            (run_dir / f".{name}").replace(run_dir / name)
