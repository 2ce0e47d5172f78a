"""Finds the header of a table that may have a title or notes above it."""

import csv
from collections.abc import Collection, Sequence
from contextlib import suppress
from statistics import multimode

from raft_ray.data.tables.column_names import QUESTION_NAMES, plain_name

HEADER_SEARCH_LINES = 30
"""The header of a text file is looked for among this many lines."""


def header_row(rows: Sequence[Sequence[str]], known: Collection[str]) -> int:
    """Returns the index of the header among the first rows of a table, none of which is empty.

    The header is the first row with two `known` column names, or with one among as many cells as most rows have.
    Without such names, it is the first row of that width with two filled cells.

    Example:
        >>> header_row([["Phrases", ""], ["English", "German"], ["dog", "Hund"]], known=())
        1
    """
    width = _usual_width(rows)
    full = (at for at, row in enumerate(rows) if len(row) >= width and sum(bool(cell.strip()) for cell in row) > 1)
    first_full = next(full, 0)
    for at, row in enumerate(rows):
        if _count_known(row, known) >= (1 if at == first_full else 2):
            return at
    # One named column, such as `messages`, may be a whole table. A cell that says "Questions" is a title.
    is_single = width == 1 or _count_known(rows[0], known) > _count_known(rows[0], QUESTION_NAMES)
    return 0 if is_single else first_full


def header_line(lines: Sequence[str], delimiter: str, known: Collection[str]) -> int:
    """Returns the index of the line on which the header of a CSV file begins.

    Args:
        lines: the first lines of the file.
        delimiter: the separator that the file's ending suggests. A title does not show it, so others are tried too.
        known: column names in lower case.
    """
    candidates = []
    for separator in dict.fromkeys(f"{delimiter},;\t|"):
        if by_line := _rows_by_line(lines, separator):
            rows = list(by_line.values())
            at = header_row(rows, known)
            aligned = sum(len(row) == len(rows[at]) > 1 for row in rows[at:])
            candidates.append((_count_known(rows[at], known), aligned, list(by_line)[at]))
    return max(candidates, key=lambda each: each[:2])[2] if candidates else 0


def _rows_by_line(lines: Sequence[str], separator: str) -> dict[int, list[str]]:
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True)
    rows = {}
    start = 0
    with suppress(csv.Error):  # The file's reader reports it with its line.
        for row in reader:
            if any(map(str.strip, row)) and not row[0].startswith("sep="):
                rows[start] = row
            start = reader.line_num
    return rows


def _usual_width(rows: Sequence[Sequence[str]]) -> int:
    return max(multimode(map(len, rows)))


def _count_known(row: Sequence[str], known: Collection[str]) -> int:
    return len({cell for cell in row if cell.strip().lower() in known or plain_name(cell) in known})
