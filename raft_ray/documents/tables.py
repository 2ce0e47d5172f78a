"""Writes a table of any format as lines of Markdown in which each value stands under its own header."""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby

from raft_ray.documents.blocks import MAX_TEXT_BYTES, BlockKind, TextBlock, TooLargeError

_VALUE = re.compile(r"(?!(19|20)\d\d\Z)\W*\d.*|.*[:：]")
"""Matches the cells that head no column: numbers other than years, and the labels of a form."""


@dataclass(frozen=True, eq=False)
class Cell:
    """A table's cell. A merged cell is the same object at each place that it covers."""

    text: str = ""
    is_header: bool = False
    """Whether the file declares the cell a header, or sets it in bold."""


def table_blocks(grid: Sequence[Sequence[Cell]], page: int | None = None) -> Iterator[TextBlock]:
    """Yields the blocks of a table. A cell across the whole table becomes a paragraph between its parts.

    A table without a header gets an empty one, or becomes lines of the form "label: value" if it has two columns.

    Raises:
        TooLargeError: if repeating the merged cells gives more text than a file may have.
    """
    rows = [list(row) for row in grid if any(cell.text for cell in row)]
    width = max(map(len, rows), default=0)
    if width * len(rows) + sum(len(cell.text) for row in rows for cell in row) > MAX_TEXT_BYTES:
        raise TooLargeError(f"has a table of more than {MAX_TEXT_BYTES >> 20} MiB of text; split it")
    rows = [[*row, *(Cell() for _ in range(width - len(row)))] for row in rows]
    used = [column for column in range(width) if any(row[column].text for row in rows)]
    rows = [[row[column] for column in used] for row in rows]
    head = _header_rows([row for row in rows if len(set(row)) > 1])
    names = [" ".join(dict.fromkeys(cell.text for cell in column if cell.text)) for column in zip(*head, strict=True)]
    repeats = {_line(row) for row in head}
    for is_spanning, group in groupby(rows, key=lambda row: len(set(row)) == 1):
        body = [row for row in group if _line(row) not in repeats]
        if is_spanning:
            yield from (TextBlock(BlockKind.paragraph, row[0].text, page=page) for row in body)
        elif body and not head and len(used) == 2:
            pairs = (filter(None, (label.text.rstrip(":： "), value.text)) for label, value in body)
            yield TextBlock(BlockKind.items, "\n".join(map(": ".join, pairs)), page=page)
        elif body:
            lines = map(_line, [map(Cell, names or [""] * len(used)), *body])
            yield TextBlock(BlockKind.table, "\n".join(lines), page=page)


def _header_rows(rows: list[list[Cell]]) -> list[list[Cell]]:
    """Returns the rows of the header. An unmarked first row is one only if it has words above a column of numbers."""
    if len(rows) < 2:
        return []
    is_labels = len(rows[0]) > 2 and not any(_VALUE.fullmatch(cell.text) for cell in rows[0])
    is_above_numbers = any(re.match(r"\W*\d", cell.text) for row in rows[1:] for cell in row)
    if not (_is_marked(rows[0]) or (is_labels and is_above_numbers)):
        return []
    head = rows[:1]
    for row in rows[1:-1][:2]:  # The header goes on below merged or empty cells.
        is_open = len({cell for cell in head[-1] if cell.text}) < len(row)
        if not (set(head[-1]) & set(row) or (is_open and _is_marked(row))):
            break
        head.append(row)
    return head


def _is_marked(row: list[Cell]) -> bool:
    return all(cell.is_header for cell in row if cell.text)


def _line(cells: Iterable[Cell]) -> str:
    return "| " + " | ".join(cell.text.replace("|", "\\|") for cell in cells) + " |"
