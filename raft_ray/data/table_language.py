"""The text from which a table's language is decided. A single question is often too short to tell."""

from __future__ import annotations

from raft_ray.data.row_table import RowTable

LANGUAGE_ROWS = 64
ROW_CHARACTERS = 150


def language_sample(table: RowTable) -> str:
    """Returns the beginnings of the questions and answers of a sample of the rows."""
    texts = (text for row in table.sample(LANGUAGE_ROWS) for text in (row.prompt, row.answer))
    return "\n".join(text[:ROW_CHARACTERS] for text in texts)
