"""Writes `rewordings.jsonl`: the messages that each row is trained to answer (`distill.rewordings`).

Rehearsal holds the student to its old behaviour on every prompt that does not look like a training row. A fact that was
only ever asked for in one wording is then recalled for that wording alone. So each epoch asks a row in another of the
messages that people might type.
"""

import random
from collections import Counter
from collections.abc import Iterator
from itertools import chain
from pathlib import Path

from raft_ray.distill.encoding import encode_rewordings, target_answer
from raft_ray.errors import RaftError
from raft_ray.models.prompts import EncodedRow
from raft_ray.storage.json_files import read_lines
from raft_ray.synthesis.example_lines import Line
from raft_ray.synthesis.interface import Synthesis, TextSource, WrittenTexts
from raft_ray.synthesis.message_writer import message_check, row_messages

FILE = "rewordings.jsonl"

Rewordings = dict[int, list[str]]
"""The other wordings of a row's question, by the row's index."""


def read_rewordings(folder: Path, rows: int) -> Rewordings:
    """Loads the paraphrased questions saved in `folder`, by row index. `rows` is the size of the training set.

    Raises `RaftError` if the file is missing or damaged.
    """
    return {line["row"]: line["questions"] for line in _checked_lines(folder, rows)}


def _checked_lines(folder: Path, rows: int) -> Iterator[Line]:
    fix = "put the file and the rows back as they were, or start a new run with --run-dir"
    if not (folder / FILE).exists():
        raise RaftError(f"{folder / FILE}: is missing, and the training there has used it; {fix}")
    for where, line in read_lines(folder / FILE, ["row"], is_whole=True):
        texts = line.get("questions")
        if not (0 <= line["row"] < rows and isinstance(texts, list) and all(isinstance(text, str) for text in texts)):
            raise RaftError(f"{where}: does not list `questions` for one of the {rows} training rows; {fix}")
        answers = line.get("answers") or {}
        if not (isinstance(answers, dict) and all(isinstance(text, str) for text in answers.values())):
            raise RaftError(f"{where}: its `answers` are not texts by question; put the file back as it was")
        yield line


def _write(synthesis: Synthesis) -> WrittenTexts:
    written = synthesis.once(row_messages)
    wordings: Rewordings = {}
    for index, text in synthesis.once(message_check).kept(written) if written else ():
        wordings.setdefault(index, []).append(text)
    lines = wording_lines(synthesis, wordings)
    kept, count = sum(map(len, wordings.values())), sum(len(line["questions"]) for line in lines)
    return WrittenTexts(
        lines,
        f"{kept:,} of {len(written):,} written messages lead back to their row; "
        f"{len(lines):,} of {len(synthesis.rows):,} questions have {count:,} other wordings",
    )


def wording_lines(synthesis: Synthesis, wordings: Rewordings) -> list[Line]:
    """Returns the lines of the file, without the texts that two rows would teach their answers to."""
    config = synthesis.config
    uses = Counter(chain(*wordings.values(), (row.prompt for row in synthesis.taught_rows())))
    lines: list[Line] = []
    for index, texts in sorted(wordings.items()):
        row, texts = synthesis.rows[index], list(texts)
        # A reply begins with keywords, and a training may end before its last message.
        random.Random(config.run.seed).shuffle(texts)
        questions = [text for text in texts if uses[text] == 1]
        lines.append({"row": index, "question": row.prompt, "questions": questions})
        reply = synthesis.once(message_check).reply(index)
        if reply != target_answer(row, config.target):
            lines[-1]["answers"] = dict.fromkeys(questions, reply)
    return lines


def encoded_wordings(synthesis: Synthesis, folder: Path) -> Iterator[EncodedRow]:
    """Yields the other wordings of the table's rows that are saved in `folder`, each with the index of its row."""
    lines = list(_checked_lines(folder, len(synthesis.rows)))
    answers = {line["row"]: line["answers"] for line in lines if line.get("answers")}
    wordings = {line["row"]: list(line.get("answers") or line["questions"]) for line in lines}
    return encode_rewordings(synthesis.config, synthesis.chat, synthesis.rows, wordings, answers)


def _show(line: Line) -> dict[str, str]:
    cells = {"Question": line.get("question", f"Row {line['row']}"), "Other wordings": "\n".join(line["questions"])}
    if "answers" in line:
        cells["Trained answers"] = "\n".join(dict.fromkeys(dict(line["answers"]).values()))
    return cells


REWORDINGS = TextSource(
    "rewordings", "Each row is also trained on messages that people might type for it.", _write, show=_show
)
