"""Finds the cells of a PDF's tables: between their rules with pdfplumber, or else by their drawing order.

liteparse says where a table without rules is. Its own cells are not used, since it joins the rows beside a merged or a
wrapped cell. Word processors and TeX draw a table cell by cell, which shows where each cell ends.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise, product
from statistics import median
from typing import Any

import regex
from pdfplumber.table import cells_to_tables, edges_to_intersections, intersections_to_cells, merge_edges

from raft_ray.documents.marks import GAP
from raft_ray.documents.pdf_words import CELL_GAP, Box, TextSpan, join_words

MAX_RULES = 400
"""A page with more rules holds a drawing, in which the search for cells would take minutes."""
MAX_CELL_LINES = 12
TOLERANCE = 3
"""Rules that are at most this many points apart meet."""

_NUMBER = regex.compile(r"\W*\d[\d\W]*")
_LIST_MARKER = regex.compile(r"\(?(?:\d+(?:\.\d+)*[.)]|\d+(?:\.\d+)+|[a-zA-Z][.)]|[ivx]+[.)])|[^\w☒☐✓✗]|o")

Lines = list[TextSpan]
"""The lines of a cell. A merged cell is the same list at each place that it covers."""


@dataclass
class CellGrid:
    """A table on one page."""

    rows: list[list[Lines]]

    @property
    def spans(self) -> list[TextSpan]:
        return [span for row in self.rows for cell in row for span in cell]


def ruled_tables(words: list[TextSpan], rules: Sequence[Box]) -> tuple[dict[int, CellGrid], set[int]]:
    """Returns the tables that have rules around their cells, by the index of their first word, and all their words."""
    edges = [_edge(*rule) for rule in rules]
    edges = merge_edges(edges, TOLERANCE, TOLERANCE, TOLERANCE, TOLERANCE) if len(edges) < 50 * MAX_RULES else []
    corners = edges_to_intersections(edges if len(edges) <= MAX_RULES else [], TOLERANCE, TOLERANCE)
    tables: dict[int, CellGrid] = {}
    taken: set[int] = set()
    for boxes in cells_to_tables(intersections_to_cells(corners)):
        band = (-math.inf, min(box[1] for box in boxes), math.inf, max(box[3] for box in boxes))
        level = (index for index, word in enumerate(words) if index not in taken and word.is_in(band))
        owners = {index: next((box for box in boxes if words[index].is_in(box)), None) for index in level}
        inside = [index for index, box in owners.items() if box]
        drawn = [(box, words[index]) for index, box in owners.items() if inside and inside[0] <= index <= inside[-1]]
        if grid := _ruled_grid(boxes, drawn):
            tables[inside[0]] = grid
            taken.update(inside)
    return tables, taken


def _edge(left: float, top: float, right: float, bottom: float) -> dict[str, Any]:
    """Returns a rule in pdfplumber's form."""
    width, height = right - left, bottom - top
    sides = {"x0": left, "top": top, "doctop": top, "x1": right, "bottom": bottom}
    return {**sides, "width": width, "height": height, "orientation": "h" if width > height else "v"}


def _ruled_grid(boxes: list[Box], drawn: list[tuple[Box | None, TextSpan]]) -> CellGrid | None:
    """Returns the table that `boxes` form, unless they only frame a text, or rules are missing between their cells.

    Args:
        drawn: the words at the table's height in the order in which they are drawn, each with its box.
    """
    lefts, tops = (sorted({box[side] for box in boxes}) for side in (0, 1))
    cells: dict[Box | None, Lines] = defaultdict(list)
    for box, word in drawn:
        cells[box].append(word)
    cells = defaultdict(list, {box: list(join_words(words)) for box, words in cells.items() if box})
    order = [box for box, _ in groupby(box for box, _ in drawn)]
    is_frame = min(len({box[side] for box in cells if box}) for side in (0, 1)) < 2
    lacks_columns = order.count(None) > 1 or any(_is_divided(cell, lefts) for cell in cells.values())
    lacks_rows = (len(tops) <= 3 and len(order) > 1.5 * len(cells)) or any(map(_is_stack, cells.values()))
    has_articles = any(len(cell) > 2 * MAX_CELL_LINES for cell in cells.values())
    if is_frame or has_articles or lacks_columns or lacks_rows:
        return None
    places = {
        (x, y): cells[box]
        for box in boxes
        for x, y in product((x for x in lefts if box[0] <= x < box[2]), (y for y in tops if box[1] <= y < box[3]))
    }
    return CellGrid([[places.get((x, y), []) for x in lefts] for y in tops])


def _is_divided(cell: Lines, lefts: Sequence[float]) -> bool:
    """Returns whether a cell has texts on either side of a column's edge, with a wide gap between them."""
    gaps = ((one.right, other.left) for one, other in pairwise(cell) if other.left - one.right > 2 * one.size)
    return len({round(line.y) for line in cell}) == 1 and any(start < x < end for start, end in gaps for x in lefts)


def _is_stack(cell: Lines) -> bool:
    """Returns whether a cell has numbers on several lines, which belong to different rows."""
    return len({round(line.y) for line in cell if _NUMBER.fullmatch(line.text)}) == len(cell) > 1


def with_open_tables(
    spans: Sequence[TextSpan], is_in_table: Callable[[TextSpan], bool]
) -> Iterator[TextSpan | CellGrid]:
    """Yields the spans, with a `CellGrid` in the place of those that form a table without rules."""
    for is_row, group in groupby(_with_rows(spans), key=lambda part: len(part) > 1):
        for rows in _adjacent(list(group)):
            own = CellGrid(rows).spans
            is_list = all(len(row) == 2 and _LIST_MARKER.fullmatch(row[0][0].text) for row in rows)
            if not is_row or len(rows) < 2 or is_list or median(map(_widest_gap, rows)) < CELL_GAP / 2:
                yield from own
                continue
            grid = _aligned(rows)
            is_dense = min(len(rows), len(grid.rows[0])) > 2 and median(len(span.text.split()) for span in own) <= 3
            is_evident = is_dense and all(span.text != GAP for span in grid.spans)
            yield from [grid] if is_evident or any(map(is_in_table, own)) else own


def _widest_gap(row: list[Lines]) -> float:
    return max((other[0].left - one[0].right) / one[0].size for one, other in pairwise(row))


def _adjacent(rows: list[list[Lines]]) -> Iterator[list[list[Lines]]]:
    """Cuts rows into tables where they are far apart, or where the next row stands higher."""
    start = 0
    for index, (above, below) in enumerate(pairwise(rows), start=1):
        step = min(cell[0].y for cell in below) - max(cell[-1].y for cell in above)
        if not 0 < step < 4 * below[0][0].size:
            yield rows[start:index]
            start = index
    yield rows[start:]


def _with_rows(spans: Sequence[TextSpan]) -> list[list[Lines]]:
    """Groups the spans that stand side by side into rows. Every other span is a row of one cell."""
    rows: list[list[Lines]] = []
    for span in spans:
        row = rows[-1] if rows else []
        is_beside = bool(row) and span.left > max(line.right for line in row[-1])
        if len(row) > 1:
            lines = [line for cell in row for line in cell]
            if is_beside and span.y < max(line.y for line in lines) + 0.9 * span.size:
                row.append([span])
                continue
            if _is_next_line(row[-1][-1], span) and span.left > max(line.right for line in row[-2]):
                row[-1].append(span)
                continue
        elif is_beside and (cell := _first_cell(rows, span)):
            rows[-len(cell) :] = [[cell, [span]]]
            continue
        rows.append([[span]])
    return rows


def _is_next_line(above: TextSpan, below: TextSpan) -> bool:
    is_alike = abs(above.size - below.size) < 0.5 and above.is_bold == below.is_bold
    is_under = above.left < below.right and below.left < above.right
    return is_alike and is_under and 0 < below.y - above.y <= 1.4 * above.size and not _is_stack([above, below])


def _first_cell(rows: list[list[Lines]], beside: TextSpan) -> Lines:
    """Returns the last lines of `rows` if they are a cell to the left of `beside`. A column of text is too long."""
    cell: Lines = []
    for row in reversed(rows[-MAX_CELL_LINES:]):
        if len(row) > 1 or row[0][0].right > beside.left or (cell and not _is_next_line(row[0][0], cell[0])):
            break
        cell.insert(0, row[0][0])
    is_level = bool(cell) and cell[0].y - 5 * beside.size <= beside.y <= cell[-1].y + 0.9 * beside.size
    return cell if is_level and len(cell) < MAX_CELL_LINES else []


def _aligned(rows: list[list[Lines]]) -> CellGrid:
    """Puts each cell under the columns of the fullest rows. A row that fits under none gets a `GAP`."""

    def extent(lines: Lines) -> tuple[float, float]:
        return min(line.left for line in lines), max(line.right for line in lines)

    width = max(map(len, rows))
    fullest = zip(*(row for row in rows if len(row) == width), strict=True)
    columns = [extent([line for cell in cells for line in cell]) for cells in fullest]
    are_apart = all(one[1] < other[0] + TOLERANCE for one, other in pairwise(columns))
    placed = []
    for row in rows:
        under = [[left < extent(cell)[1] and extent(cell)[0] < right for left, right in columns] for cell in row]
        owners = [
            [cell for cell, is_under in zip(row, column, strict=True) if is_under]
            for column in zip(*under, strict=True)
        ]
        if are_apart and len(row) == width:
            placed.append(row)
        elif are_apart and all(map(any, under)) and all(len(cells) < 2 for cells in owners):
            placed.append([cells[0] if cells else [] for cells in owners])
        else:
            lines = [line for cell in row for line in cell]
            placed.append(
                [[*lines, TextSpan(GAP, lines[-1].left, lines[-1].right, lines[-1].y, lines[-1].size)]] * width
            )
    return CellGrid(placed)
