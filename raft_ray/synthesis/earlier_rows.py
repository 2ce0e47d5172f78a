"""Writes `earlier.jsonl`: the rows of an earlier run, which are rehearsed while its model learns more (`--from`).

If that model is the teacher, the student is held to it on the answers that it was trained on. The first run's base does
not know those answers, so with that teacher they are trained again by their cross-entropy.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from itertools import chain, islice, zip_longest
from pathlib import Path

from raft_ray.data.taught_rows import TaughtRow
from raft_ray.distill.order import RowOrder
from raft_ray.distill.row_kinds import EARLIER, row_kinds
from raft_ray.errors import DataError
from raft_ray.models.prompts import EncodedRow
from raft_ray.synthesis.interface import Line, Synthesis, TextKind, WrittenTexts, encoded_lines
from raft_ray.synthesis.rehearsal import stored_answer_row

MAX_WORDINGS = 3
"""The most wordings in which a row is rehearsed. The teacher must read each of them."""


def _write(synthesis: Synthesis) -> WrittenTexts:
    config = synthesis.config
    learner = config.learner
    rows = synthesis.earlier_rows
    steps = RowOrder(len(synthesis.rows), learner.global_batch_size, learner.epochs, 0, learner.max_steps).steps
    wanted = steps * config.distill.earlier_rows
    generator = random.Random(config.run.seed)
    by_row = [_row_lines(synthesis, row, generator) for row in generator.sample(rows, min(len(rows), wanted))]
    # Every row gets one wording before any gets a second.
    lines = list(islice(filter(None, chain(*zip_longest(*by_row))), wanted))
    rehearsed = sum(map(bool, by_row))
    return WrittenTexts(lines, f"{rehearsed:,} of {len(rows):,} rows are rehearsed, in {len(lines):,} wordings")


def _row_lines(synthesis: Synthesis, row: TaughtRow, generator: random.Random) -> list[Line]:
    """Returns a line for each of a few wordings of `row`, except for those that this run's model cannot read."""
    lines = []
    for wording, answer in generator.sample(list(row.trained.items()), min(len(row.trained), MAX_WORDINGS)):
        messages = [*row.messages[:-1], row.messages[-1] | {"content": wording}]
        try:
            tokens = len(synthesis.chat.prompt(messages)) + len(synthesis.chat.turn(messages, answer))
        except DataError:
            continue
        if tokens <= synthesis.context:
            lines.append({"messages": messages, "answer": answer})
    return lines


def _encode(synthesis: Synthesis, folder: Path, first: int) -> Iterable[EncodedRow]:
    scored = row_kinds(synthesis.config)[EARLIER].scored

    def encode(line: Line, index: int) -> EncodedRow:
        chat, messages = synthesis.chat, line["messages"]
        return stored_answer_row(index, chat.prompt(messages), chat.turn(messages, line["answer"]), scored=scored)

    return encoded_lines(folder / EARLIER_ROWS.file, first, encode)


EARLIER_ROWS = TextKind(
    EARLIER,
    "Rows of the earlier runs, on which the model is held to the answers that it has learned.",
    lambda config: config.run.earlier is not None and config.distill.earlier_rows > 0,
    _write,
    _encode,
    lambda line: {"Question": line["messages"][-1]["content"], "Trained answer": line["answer"]},
)
