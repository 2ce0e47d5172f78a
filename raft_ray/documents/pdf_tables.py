"""Finds a PDF's tables. pdfplumber finds the cells between rules.

Text in columns without rules is found only so that it can be left out, since its cells and headers would be a guess.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby, pairwise, product
from typing import Any

import regex
from pdfplumber.table import cells_to_tables, edges_to_intersections, intersections_to_cells, merge_edges

from raft_ray.documents.blocks import COLONS
from raft_ray.documents.pdf_words import CELL_GAP, Box, TextSpan, join_words
from raft_ray.matching.normalise import count_words

MAX_RULES = 400
"""A page with more rules holds a drawing, in which the search for cells would take minutes."""
MAX_CELL_LINES = 24
TOLERANCE = 3
"""Rules that are at most this many points apart meet."""
ROW_GAP = 4
"""The lines of a table without rules are at most this many font sizes apart."""

_NUMBER = regex.compile(r"\W*\d[\d\W]*")
_MARKER = regex.compile(r"[(\[]?(?:\d{1,3}(?:\.\d+)*|[a-zA-Z]|[ivxIVX]+)[.)\]]?|\W+")

type Lines = list[TextSpan]
type SpanPair = tuple[TextSpan, TextSpan]


def with_ruled_tables(words: list[TextSpan], rules: Sequence[Box]) -> list[TextSpan]:
    """Returns the words with one span in the place of each table that has rules around its cells."""
    edges = [_edge(*rule) for rule in rules]
    edges = merge_edges(edges, TOLERANCE, TOLERANCE, TOLERANCE, TOLERANCE) if len(edges) < 50 * MAX_RULES else []
    corners = edges_to_intersections(edges if len(edges) <= MAX_RULES else [], TOLERANCE, TOLERANCE)
    for boxes in cells_to_tables(intersections_to_cells(corners)):
        band = (-math.inf, min(box[1] for box in boxes), math.inf, max(box[3] for box in boxes))
        level = (index for index, word in enumerate(words) if not word.rows and word.is_in(band))
        owners = {index: next((box for box in boxes if words[index].is_in(box)), None) for index in level}
        inside = [index for index, box in owners.items() if box]
        drawn = [(box, words[index]) for index, box in owners.items() if inside and inside[0] <= index <= inside[-1]]
        if rows := _ruled_rows(boxes, drawn):
            text = " ".join(line.text for row in rows for cell in row for line in cell)
            table = replace(words[inside[0]], text=text, kind="table", rows=rows)
            words = [word for index, word in enumerate(words) if not owners.get(index)]
            words.insert(inside[0], table)
    return words


def _edge(left: float, top: float, right: float, bottom: float) -> dict[str, Any]:
    """Returns a rule in pdfplumber's form."""
    width, height = right - left, bottom - top
    sides = {"x0": left, "top": top, "doctop": top, "x1": right, "bottom": bottom}
    return {**sides, "width": width, "height": height, "orientation": "h" if width > height else "v"}


def _ruled_rows(boxes: list[Box], drawn: list[tuple[Box | None, TextSpan]]) -> list[list[Lines]]:
    """Returns the rows of `boxes`, unless these only frame a text or lack rules. `drawn` has each word's box."""
    lefts, tops = (sorted({box[side] for box in boxes}) for side in (0, 1))
    cells: dict[Box | None, Lines] = defaultdict(list)
    for box, word in drawn:
        cells[box].append(word)
    cells = defaultdict(list, {box: list(join_words(words)) for box, words in cells.items() if box})
    order = [box for box, _ in groupby(box for box, _ in drawn)]
    is_frame = min(len({box[side] for box in cells if box}) for side in (0, 1)) < 2
    lacks_columns = order.count(None) > 1 or any(_is_divided(cell, lefts) for cell in cells.values())
    stacks = (len(cell) > 1 and all(_NUMBER.fullmatch(line.text) for line in cell) for cell in cells.values())
    lacks_rows = (len(tops) <= 3 and len(order) > 1.5 * len(cells)) or any(stacks)
    has_articles = any(len(cell) > MAX_CELL_LINES for cell in cells.values())
    if is_frame or has_articles or lacks_columns or lacks_rows:
        return []
    places: dict[tuple[float, float], Lines] = {}
    for box in boxes:
        covered = product((x for x in lefts if box[0] <= x < box[2]), (y for y in tops if box[1] <= y < box[3]))
        places |= dict.fromkeys(covered, cells[box])
    return [[places.get((x, y), []) for x in lefts] for y in tops]


def _is_divided(cell: Lines, lefts: Sequence[float]) -> bool:
    """Returns whether a cell has texts on either side of a column's edge, with a wide gap between them."""
    gaps = ((one.right, other.left) for one, other in pairwise(cell) if other.left - one.right > 2 * one.size)
    return len({round(line.y) for line in cell}) == 1 and any(start < x < end for start, end in gaps for x in lefts)


def unruled_cells(spans: Sequence[TextSpan]) -> set[TextSpan]:
    """Returns the spans beside each gap that runs through several lines. `spans` are in the order of their drawing."""
    order = {span: index for index, span in enumerate(spans)}
    lines: list[Lines] = []
    for span in sorted(spans, key=lambda span: span.y):
        lines += [] if lines and span.y - lines[-1][0].y <= 0.7 * span.size else [[]]
        lines[-1].append(span)
    pairs = [list(_side_by_side(sorted(line, key=lambda span: span.left), order)) for line in lines]
    found: set[TextSpan] = set()
    for start, own in enumerate(pairs):
        while own:
            rows = _rows_below(own.pop(), zip(lines[start + 1 :], pairs[start + 1 :], strict=True))
            if len(rows) > 1 and not _are_prose(rows, order):
                found |= _with_wrapped_lines(rows, spans)
    return found


def _side_by_side(line: Lines, order: dict[TextSpan, int]) -> Iterator[SpanPair]:
    """Yields the spans with a wide gap between them, other than an item after its marker or a value after its label."""
    for index, (one, other) in enumerate(pairwise(line)):
        gap = (other.left - one.right) / one.size
        is_first = not index or order[line[index - 1]] + 1 != order[one]
        is_marker = is_first and gap < 4 and _MARKER.fullmatch(one.text) and any(map(str.isalpha, other.text))
        is_label = one.text.endswith(COLONS) and not other.text.endswith(COLONS) and order[other] == order[one] + 1
        if gap > CELL_GAP and not (is_marker or is_label):
            yield one, other


def _rows_below(first: SpanPair, lines: Iterator[tuple[Lines, list[SpanPair]]]) -> list[SpanPair]:
    """Follows a gap down the page until text crosses it, and takes the pairs beside it out of their lines."""
    rows, left, right, y, size = [first], first[0].right, first[1].left, first[0].y, first[0].size
    for line, pairs in lines:
        for span in (span for span in line if span.left < right and span.right > left):
            left, right = max((left, span.left), (span.right, right), key=lambda part: part[1] - part[0])
        own = [pair for pair in pairs if pair[0].right <= left and right <= pair[1].left]
        is_larger = min(span.size for span in line) > 1.1 * size
        if right - left < CELL_GAP * size / 2 or line[0].y - y > ROW_GAP * size or is_larger:
            break
        y = line[0].y
        rows += [pairs.pop(pairs.index(pair)) for pair in own]
    return rows


def _are_prose(rows: Sequence[SpanPair], order: dict[TextSpan, int]) -> bool:
    """Returns whether each side of a gap is a column with long lines. A table is drawn row by row, and prose is not."""
    sides = [side for _, side in sorted((order[span], side) for row in rows for side, span in enumerate(row))]
    long = [span for span in order if span.right - span.left > 10 * span.size and count_words(span.text) > 3]
    on_left = (sum(one.left < span.right < other.left for span in long) > 1 for one, other in rows)
    on_right = (sum(one.right < span.left < other.right for span in long) > 1 for one, other in rows)
    return list(pairwise(sides)).count((0, 1)) < max(3, len(rows) / 8) and any(on_left) and any(on_right)


def _with_wrapped_lines(rows: Sequence[SpanPair], spans: Sequence[TextSpan]) -> set[TextSpan]:
    """Returns the spans from the first row to the last, and the lines by which their cells go on above and below."""
    left, right = min(one.left for one, _ in rows), max(other.right for _, other in rows)
    start, end = max(one.right for one, _ in rows), min(other.left for _, other in rows)
    top, bottom, size = min(span.y for span in rows[0]), max(span.y for span in rows[-1]), rows[-1][0].size
    within = sorted((span for span in spans if span.left < right and span.right > left), key=lambda span: span.y)
    for span in within:
        bottom = span.y if 0 < span.y - bottom < 1.5 * size and (span.right < end or span.left > start) else bottom
    for span in reversed(within):
        top = span.y if 0 < top - span.y < 1.5 * size and span.left > start else top
    return {span for span in within if top <= span.y <= bottom}
