"""Writes each row of a table as a line in which its values follow their headers, if the file marks those headers."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile

from raft_ray.documents.blocks import MAX_TEXT_BYTES, BlockKind, Omission, TextBlock, TooLargeError


@dataclass(frozen=True, eq=False)
class Cell:
    """A table's cell. A merged cell is the same object at each place that it covers."""

    text: str = ""
    is_header: bool = False
    """Whether the file declares the cell a header, or sets it in bold."""


type CellRow = list[Cell]


def table_blocks(grid: Sequence[Sequence[Cell]], page: int | None = None) -> Iterator[TextBlock]:
    """Yields the blocks of a table. Cells across the whole table become paragraphs if they stand above or below it.

    Raises `TooLargeError` if repeating the merged cells and headers gives more text than a file may have.
    """
    rows = [list(row) for row in grid if any(cell.text for cell in row)]
    width = max(map(len, rows), default=0)
    sizes = [width + sum(len(cell.text) for cell in row) for row in rows]
    if sum(sizes) + len(rows) * sum(sizes[:1]) > MAX_TEXT_BYTES:
        raise TooLargeError(f"has a table of more than {MAX_TEXT_BYTES >> 20} MiB of text; split it")
    rows = [[*row, *(Cell() for _ in range(width - len(row)))] for row in rows]
    # A column that only continues its neighbour's merged cells is no column of its own.
    columns = dict.fromkeys(column for column in zip(*rows, strict=True) if any(cell.text for cell in column))
    rows = [list(row) for row in zip(*columns, strict=True)]
    above = list(takewhile(_is_spanning, rows))
    below = list(takewhile(_is_spanning, reversed(rows[len(above) :])))[::-1]
    body = rows[len(above) : len(rows) - len(below)]
    if body and not (lines := _lines(body)):
        text = " ".join(cell.text for row in rows for cell in dict.fromkeys(row))
        yield TextBlock(BlockKind.table, text, page=page, omission=Omission.unmarked_table)
        return
    yield from (TextBlock(BlockKind.paragraph, row[0].text, page=page) for row in above)
    yield from [TextBlock(BlockKind.table, "\n".join(lines), page=page)] if body else []
    yield from (TextBlock(BlockKind.paragraph, row[0].text, page=page) for row in below)


def _lines(rows: list[CellRow]) -> list[str]:
    """Returns a line for each row of values, or no line if the header of some value would be a guess."""
    head = _header_rows(rows)
    names = [" ".join(dict.fromkeys(cell.text for cell in column if cell.text)) for column in zip(*head, strict=True)]
    if head and (not all(names[1:]) or len(set(names)) < len(names)):
        return []
    repeats = [[cell.text for cell in row] for row in head]
    lines, group = [], ""
    for row in rows[len(head) :]:
        texts = [cell.text for cell in row]
        if texts in repeats:
            continue
        if _is_marked(row) and (_is_spanning(row) or not any(texts[1:])):
            group = f"{texts[0].rstrip(':： ')} – "
        elif _is_spanning(row) or (_is_marked(row) and not any(map(str.isdigit, "".join(texts)))):
            return []  # It is a note on the row above, or a header for the rows below.
        elif head:
            lines.append(group + "; ".join(_named(name, text) for name, text in zip(names, texts, strict=True) if text))
        elif len(row) == 2 and row[0].is_header and texts[0] and not row[1].is_header:
            lines += [group + _named(*texts)] * bool(texts[1])
        else:
            return []
    return lines


def _header_rows(rows: list[CellRow]) -> list[CellRow]:
    """Returns the marked first row, and the rows that divide its merged cells into columns."""
    head = rows[:1] if _is_marked(rows[0]) and not all(map(_is_marked, rows)) else []
    for row in rows[1:-1] if head else ():
        undivided = [below for above, below in zip(head[-1], row, strict=True) if head[-1].count(above) == 1]
        is_divided = len(undivided) < len(row) and not _is_spanning(row)
        is_open = bool(undivided) and all(cell in head[-1] or not cell.text for cell in undivided)
        if not (is_divided and (is_open or _is_marked(row))):
            break
        head.append(row)
    return head


def _named(name: str, text: str) -> str:
    return f"{name.rstrip(':： ')}: {text}" if name else text


def _is_spanning(row: CellRow) -> bool:
    return len(set(row)) == 1


def _is_marked(row: CellRow) -> bool:
    return all(cell.is_header for cell in row if cell.text)
