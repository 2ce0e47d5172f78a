"""Takes the test questions of a run without `data.test` from its training table (`eval.table_rows`).

Rows of a skill are held out of the training. Rows of knowledge are all trained, and some are asked again in a new
wording. Rows are drawn by the hash of their text, so every seed, method and later evaluation gets the same questions.
A change to the draw would give stored runs other training rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from raft_ray.config import Config, DataConfig, Teaches
from raft_ray.data import Row, RowTable
from raft_ray.data.chats.tools import last_question
from raft_ray.hashing import text_hash
from raft_ray.matching.languages import is_english
from raft_ray.synthesis.rewording_frames import framed_question


@dataclass(frozen=True, kw_only=True)
class RewordedRow(Row):
    """A training row whose question has a wording that the training does not use."""

    original: Row
    """The row as it is written in the table."""
    by_model: bool = False
    """Whether a model wrote the wording. Otherwise it is the question inside a fixed frame."""


def split_table(config: Config, table: RowTable) -> tuple[RowTable, list[Row]]:
    """Returns the rows to train and the test questions, according to `data.teaches` and `eval.table_rows`."""
    count = config.eval.table_rows
    if not count or config.data.teaches is Teaches.auto:
        return table, []
    if config.data.teaches is Teaches.skill:
        return hold_out(table, config.data, count)
    rows = [table[copies[0][-1]] for copies in _shuffled_chats(table, config.data)[:count]]
    rows.sort(key=lambda row: row.index)
    english = is_english("\n".join(row.prompt for row in rows))
    return table, [_reworded(row, framed_question(row.prompt, row.index, english=english)) for row in rows]


def hold_out(table: RowTable, config: DataConfig, count: int) -> tuple[RowTable, list[Row]]:
    """Removes whole chats with about `count` rows from `table`, and returns the rest and the held-out rows.

    The copies of a chat are removed with it, but are not returned. At least half of the rows stay.
    """
    held: list[int] = []
    removed: set[int] = set()
    for copies in _shuffled_chats(table, config):
        if len(removed) >= count:
            break
        if 2 * (len(removed) + sum(map(len, copies))) <= len(table):
            held += copies[0]
            removed.update(*copies)
    return table.without(removed), [table[index] for index in sorted(held)]


def with_wordings(questions: Sequence[Row], wordings: Mapping[str, str]) -> list[Row]:
    """Gives each reworded row the wording that a model wrote for its original question, if there is one."""
    return [
        _reworded(row.original, wordings[row.original.prompt], by_model=True)
        if isinstance(row, RewordedRow) and row.original.prompt in wordings
        else row
        for row in questions
    ]


def original_rows(questions: Sequence[Row]) -> list[Row]:
    """Returns the training rows behind reworded test questions. The list is empty for other test questions."""
    return [row.original for row in questions if isinstance(row, RewordedRow)]


def question_source(config: Config, questions: Sequence[Row]) -> dict[str, str | int]:
    """Returns the record in `eval.json` that says where the test questions came from."""
    if reworded := [row for row in questions if isinstance(row, RewordedRow)]:
        return {"source": "reworded", "n": len(reworded), "by_model": sum(row.by_model for row in reworded)}
    return {"source": "held_out" if config.asks_table else "test", "n": len(questions)}


def _shuffled_chats(table: RowTable, config: DataConfig) -> list[list[range]]:
    """Returns, for each distinct chat in the order of their hashes, the row indices of each of its copies."""
    hashes = [text_hash(" ".join(str(chat).lower().split())) for chat in table.chats()]
    copies = defaultdict(list)
    for start, end in pairwise([*table.chat_starts(config), len(table)]):
        copies[hashes[end - 1]].append(range(start, end))
    return [copies[key] for key in sorted(copies)]


def _reworded(row: Row, question: str, *, by_model: bool = False) -> RewordedRow:
    messages = list(row.messages)
    messages[last_question(messages)] = {"role": "user", "content": question}
    return RewordedRow(**vars(replace(row, messages=messages)), original=row, by_model=by_model)
