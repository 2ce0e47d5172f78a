"""The text from which a table's language is decided. A single question is often too short to tell."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from raft_ray.data.row_table import RowTable
from raft_ray.data.rows import Row

LANGUAGE_ROWS = 64
ROW_CHARACTERS = 150


def language_sample(table: RowTable) -> str:
    """Returns the beginnings of the questions and answers of a sample of the rows."""
    return sample_text(table.sample(LANGUAGE_ROWS))


def sample_text(rows: Sequence[Row]) -> str:
    """Returns the beginnings of the questions and answers of the first rows."""
    texts = (text for row in islice(rows, LANGUAGE_ROWS) for text in (row.prompt, row.answer))
    return "\n".join(text[:ROW_CHARACTERS] for text in texts)
