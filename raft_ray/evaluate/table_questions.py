"""Takes the test questions of a run without `data.test` from its training table (`eval.table_rows`).

Rows of a skill are held out of the training. Rows of knowledge are all trained, and some are asked again in new
wordings. Rows are drawn by the hash of their text, so every seed, method and later evaluation gets the same questions.
A change to the draw, or to the signs of `skill_examples`, would give stored runs other training rows.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import compress, pairwise
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from raft_ray.config import Config, DataConfig, Teaches
from raft_ray.data import Row, RowTable
from raft_ray.data.chats.tools import last_question
from raft_ray.data.skill_signs import MOST_ROWS, SIGN_ROWS, SOME_ROWS, skill_examples
from raft_ray.data.taught_rows import shared_system_prompt
from raft_ray.errors import RaftError
from raft_ray.storage.hashing import text_hash
from raft_ray.storage.json_files import read_lines
from raft_ray.synthesis.rewording_for_tests import FILE


@dataclass(frozen=True, kw_only=True)
class TrainedRow(Row):
    """A test question that asks for a training row, as it is written or in another wording."""

    original: Row
    """The row as it is written in the table."""


class HeldOutMessage(NamedTuple):
    """A line of `test_wordings.jsonl`: a message that a model wrote for the test."""

    question: str | None
    """The question of the row that answers the message, or None if no row does."""
    text: str


def split_table(config: Config, table: RowTable) -> tuple[RowTable, list[Row]]:
    """Returns the rows to train and the test questions, according to `data.teaches` and `eval.table_rows`."""
    count = config.eval.table_rows
    if not count or config.data.teaches is Teaches.auto:
        return table, []
    if config.data.teaches is Teaches.skill:
        return hold_out(table, config.data, count)
    rows = [table[copies[0][-1]] for copies in _shuffled_chats(table, config.data)[:count]]
    rows.sort(key=lambda row: row.index)
    return table, [_asked_as(row, row.prompt) for row in rows]


def hold_out(table: RowTable, config: DataConfig, count: int) -> tuple[RowTable, list[Row]]:
    """Removes whole chats with about `count` rows from `table`, and returns the rest and the held-out rows.

    The copies of a chat are removed with it, but are not returned. At least half of the rows stay, and so do a row of
    each label and the facts among a skill's examples.
    """
    held: list[int] = []
    removed: set[int] = set()
    answers = [text_hash(row.answer) for row in table]
    left = Counter(answers)
    chats = _shuffled_chats(table, config)
    labels: set[str] = set()
    if config.train_every_label and chats:
        uses = Counter(answers[index] for copies in chats for index in copies[0])
        are_all_labels = 2 * len(uses) <= uses.total()
        labels = {answer for answer, rows in uses.items() if are_all_labels or rows > 1}
        drawn = chats[: max(SIGN_ROWS, int(count / SOME_ROWS))]
        ends = [copies[0][-1] for copies in drawn]
        is_example = skill_examples([table[end] for end in ends], [uses[answers[end]] > 1 for end in ends])
        chats, share = list(compress(drawn, is_example)), fmean(is_example)
        if share < MOST_ROWS:  # The few examples must not all be held out.
            count = min(count, math.ceil(share * len(table) / 4))
    for copies in chats:
        if len(removed) >= count:
            break
        taken = Counter(answers[index] for copy in copies for index in copy)
        if any(answer in labels and left[answer] == rows for answer, rows in taken.items()):
            continue
        if 2 * (len(removed) + taken.total()) <= len(table):
            left.subtract(taken)
            held += copies[0]
            removed.update(*copies)
    return table.without(removed), [table[index] for index in sorted(held)]


def read_test_wordings(run_dir: Path) -> list[HeldOutMessage]:
    """Returns a run's test wordings, if it has any. Raises `RaftError` for a damaged file."""
    wordings = []
    for where, line in read_lines(run_dir / FILE):
        if not (isinstance(line.get("wording"), str) and isinstance(line.get("question", 0), str | None)):
            raise RaftError(f"{where}: has no `question` with a `wording`; remove the file to have it written anew")
        wordings.append(HeldOutMessage(line["question"], line["wording"]))
    return wordings


def with_wordings(questions: Sequence[Row], wordings: Sequence[HeldOutMessage]) -> list[Row]:
    """Returns a test question for each wording of the training rows behind `questions`.

    A row without a wording stays as it is written. The unanswerable questions come last, under the system prompt of
    most rows. Questions that are no training rows are returned unchanged.
    """
    if not (rows := original_rows(questions)):
        return list(questions)
    texts = defaultdict(list)
    for question, text in wordings:
        texts[question].append(text)
    asked: list[Row] = [_asked_as(row, text) for row in rows for text in texts.get(row.prompt, [row.prompt])]
    system = shared_system_prompt(rows)
    opening = [{"role": "system", "content": system}] if system else []
    return asked + [
        Row(index, index + 1, [*opening, {"role": "user", "content": text}], "", [])
        for index, text in enumerate(texts[None])
    ]


def original_rows(questions: Sequence[Row]) -> list[Row]:
    """Returns each training row that `questions` ask for once. The list is empty for other test questions."""
    return list({row.index: row.original for row in questions if isinstance(row, TrainedRow)}.values())


def is_reworded(question: Row) -> bool:
    """Returns whether a test question asks for a training row in other words than the row's own."""
    return isinstance(question, TrainedRow) and question.prompt != question.original.prompt


def question_source(config: Config, questions: Sequence[Row]) -> dict[str, str | int]:
    """Returns the record in `eval.json` that says where the answerable test questions came from."""
    if rows := original_rows(questions):
        source = "reworded" if any(map(is_reworded, questions)) else "trained"
        return {"source": source, "n": len(questions), "rows": len(rows)}
    return {"source": "held_out" if config.asks_table else "test", "n": len(questions)}


def _shuffled_chats(table: RowTable, config: DataConfig) -> list[list[range]]:
    """Returns, for each distinct answered chat in the order of their hashes, the row indices of each of its copies."""
    hashes = [text_hash(" ".join(str(chat).lower().split())) for chat in table.chats()]
    copies = defaultdict(list)
    for start, end in pairwise([*table.chat_starts(config), len(table)]):
        if not (table.unanswered and table[end - 1].is_unanswerable):
            copies[hashes[end - 1]].append(range(start, end))
    return [copies[key] for key in sorted(copies)]


def _asked_as(row: Row, question: str) -> TrainedRow:
    messages = list(row.messages)
    messages[last_question(messages)] = {"role": "user", "content": question}
    return TrainedRow(**vars(replace(row, messages=messages)), original=row)
