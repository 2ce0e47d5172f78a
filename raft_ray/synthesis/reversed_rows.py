"""Writes `reversals.jsonl`: reverse questions, each answered by its row's own sentence (`distill.reversals`).

Rollouts alone do not teach a reversal. A student that does not know the subject never samples its first token, and the
teacher's scores for the rest of a wrong name say nothing. So the sentence is trained by its cross-entropy.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

from raft_ray.distill.row_kinds import REVERSALS
from raft_ray.errors import DataError
from raft_ray.models.prompts import EncodedRow
from raft_ray.synthesis.interface import Line, Synthesis, TextKind, WrittenTexts, encoded_lines
from raft_ray.synthesis.reversals import trained_reversals


def _write(synthesis: Synthesis) -> WrittenTexts:
    lines: list[Line] = [
        {"row": each.row.index, "messages": each.chat(question), "answer": each.answer, "subject": each.subject}
        for each in trained_reversals(synthesis)
        for question in each.questions()
    ]
    lines = [line for line in lines if _fits(synthesis, line)]
    rows = len({line["row"] for line in lines})
    return WrittenTexts(lines, f"{len(lines):,} reverse questions about {rows:,} of {len(synthesis.rows):,} rows")


def _encoded(synthesis: Synthesis, line: Line, index: int = 0) -> EncodedRow:
    chat = synthesis.chat
    return EncodedRow(index, chat.prompt(line["messages"]), chat.turn(line["messages"], line["answer"]), [])


def _fits(synthesis: Synthesis, line: Line) -> bool:
    try:
        row = _encoded(synthesis, line)
    except DataError:
        return False
    return len(row.prompt) + len(row.answer) <= synthesis.context


def _encode(synthesis: Synthesis, folder: Path, first: int) -> Iterator[EncodedRow]:
    return encoded_lines(folder / REVERSED_ROWS.file, first, partial(_encoded, synthesis))


REVERSED_ROWS = TextKind(
    REVERSALS,
    "Questions that give a row's answer and ask for its subject.",
    lambda config: config.distill.reversals > 0,
    _write,
    _encode,
    lambda line: {"Question": line["messages"][-1]["content"], "Trained answer": line["answer"]},
)
