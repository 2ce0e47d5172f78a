"""Recovers the headings, paragraphs, lists and tables of a PDF from the places and fonts of its lines.

    lines ── without running headers ── markers joined to their items ── rows of cells ── paragraphs ──> blocks

The lines are taken in the order in which they are drawn. Word processors and TeX draw them in reading order, column by
column and cell by cell.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path

import regex

from raft_ray.documents.blocks import BlockKind, Document, TextBlock, single_spaced, table_line
from raft_ray.documents.pdf_lines import TextLine, read_text_lines
from raft_ray.matching.normalise import UNSPACED, count_words
from raft_ray.matching.sentences import closing_mark

MAX_CELL_LINES = 12
MAX_HEADING_WORDS = 20

_BULLET = r"[•◦▪▫■●○‣⁃·*\p{Co}]"
_MARKER = regex.compile(rf"(?:(?P<number>\d{{1,3}})[.)]|{_BULLET}|[-–])(?: |$)|{_BULLET}")
_PAGE_NUMBER = regex.compile(r"(?i)\W*(?:page )?#(?: ?(?:/|of) ?#)?\W*")
_UNSPACED_END = regex.compile(rf"(?:(?!\p{{Hangul}}){UNSPACED}|[。、，])\Z")

CellRow = list[list[TextLine]]
"""The cells of a table's row, each with its lines."""


def read_pdf(path: Path) -> Document:
    """Reads a PDF. Raises `UnreadableError` or `TooLargeError`."""
    pages, scanned = read_text_lines(path)
    pages = _without_running_lines(pages)
    layout = _Layout.of(pages)
    parts = [part for lines in pages for part in _with_rows(list(_with_markers(lines)), layout)]
    blocks = _merged(_block(group, layout) for group in _paragraphs(parts, layout))
    return Document(str(path), blocks, pages=len(pages), scanned_pages=scanned)


@dataclass(frozen=True)
class _Layout:
    """What the whole document shows about its running text."""

    size: float
    leading: float
    """The distance of two lines of a paragraph, in font sizes."""
    right_edges: dict[int, float]
    """The rightmost end of the lines that begin at about the same place."""
    words: frozenset[str]
    breaks_words: bool
    """Whether a hyphen at the end of a line is more often the typesetter's than the author's."""

    @classmethod
    def of(cls, pages: Sequence[Sequence[TextLine]]) -> _Layout:
        lines = [line for page in pages for line in page]
        sizes: Counter[float] = Counter()
        edges: dict[int, float] = defaultdict(float)
        for line in lines:
            sizes[line.size] += len(line.text)
            edges[_column(line)] = max(edges[_column(line)], line.right)
        size = max(sizes, key=sizes.__getitem__, default=1.0)
        pairs = [pair for page in pages for pair in pairwise(page)]
        steps = Counter(
            round((one.y - other.y) / size, 1)
            for one, other in pairs
            if one.size == other.size == size < one.y - other.y + 1 and not closing_mark(one.text)
        )
        words = frozenset(word for line in lines for word in regex.findall(r"[\w-]+", line.text.lower()))
        broken = [_around_hyphen(one.text, other.text) for one, other in pairs if one.text.endswith("-")]
        balance = sum((f"{a}{b}" in words) - (f"{a}-{b}" in words) for a, b in broken)
        return cls(size, max(steps, key=steps.__getitem__, default=1.2), dict(edges), words, balance > 0)

    def is_next_line(self, above: TextLine, below: TextLine) -> bool:
        """Returns whether `below` stands directly under `above`, without the space that separates paragraphs."""
        return above.page == below.page and 0 < above.y - below.y <= (self.leading + 0.2) * max(above.size, below.size)

    def ends_early(self, line: TextLine, following: TextLine) -> bool:
        """Returns whether the first word of `following` would have fitted into `line`."""
        edge = max(self.right_edges.get(_column(line) + shift, 0.0) for shift in (-1, 0))
        return edge - line.right > following.first_word + line.size

    def text(self, lines: Sequence[TextLine]) -> str:
        """Joins the lines of a paragraph."""
        parts = [lines[0].text]
        for line in lines[1:]:
            last = parts[-1]
            if last.endswith("-") and last[-2:-1].isalnum():
                a, b = _around_hyphen(last, line.text)
                is_one_word = f"{a}{b}" in self.words or (self.breaks_words and f"{a}-{b}" not in self.words)
                parts[-1] = last[:-1] if is_one_word and line.text[0].islower() else last
            elif not _UNSPACED_END.search(last[-2:]):
                parts.append(" ")
            parts.append(line.text)
        return single_spaced("".join(parts))


def _column(line: TextLine) -> int:
    return int(line.left // 50)


def _around_hyphen(before: str, after: str) -> tuple[str, str]:
    return regex.split(r"\W", before[-60:-1].lower())[-1], regex.split(r"\W", after[:60].lower())[0]


def _without_running_lines(pages: list[list[TextLine]]) -> list[list[TextLine]]:
    """Removes page numbers, and the top and bottom lines that recur in the same place on most pages."""

    def outermost(lines: list[TextLine]) -> dict[TextLine, tuple[str, int]]:
        heights = [line.y for line in lines]
        top, bottom = max(heights, default=0.0), min(heights, default=0.0)
        outer = [line for line in lines if min(top - line.y, line.y - bottom) < 1]
        # A line that has text close by belongs to the page's content, as a table's repeated header does.
        apart = (line for line in outer if not any(1 <= abs(y - line.y) < 1.6 * line.size for y in heights))
        return {line: (regex.sub(r"\d+", "#", line.text), round(line.y / 3)) for line in apart}

    found = list(map(outermost, pages))
    uses = Counter(key for outer in found for key in set(outer.values()))
    usual_size = _Layout.of(pages[:20]).size

    def is_running(line: TextLine, key: tuple[str, int]) -> bool:
        recurs = uses[key] >= max(2, 0.4 * len(pages)) and line.size <= usual_size
        return recurs or (_PAGE_NUMBER.fullmatch(key[0]) is not None and (uses[key] > 1 or len(pages) == 1))

    return [
        [line for line in lines if not (line in outer and is_running(line, outer[line]))]
        for lines, outer in zip(pages, found, strict=True)
    ]


def _with_markers(lines: list[TextLine]) -> Iterator[TextLine]:
    """Joins each bullet or number that stands apart to the text beside it."""
    marker = None
    for line in lines:
        if marker and abs(marker.y - line.y) < line.size / 2:
            line = replace(line, text=f"{marker.text} {line.text}", left=marker.left)
        elif marker:
            yield marker
        marker = line if _MARKER.fullmatch(line.text) and line.text not in "-–" else None
        if marker is None:
            yield line
    yield from filter(None, [marker])


def _with_rows(lines: list[TextLine], layout: _Layout) -> list[TextLine | CellRow]:
    """Groups the lines of a page that stand side by side into the rows of a table."""
    parts: list[TextLine | CellRow] = []
    for previous, line in zip([None, *lines], lines, strict=False):
        last = parts[-1] if parts else None
        is_beside = previous is not None and line.left > previous.right
        if isinstance(last, list):
            if is_beside and line.y > min(each.y for cell in last for each in cell) - line.size:
                last.append([line])
                continue
            cell = last[-1]
            if layout.is_next_line(cell[-1], line) and line.left > max(each.right for each in last[-2]):
                cell.append(line)
                continue
        elif is_beside and (cell := _first_cell(parts, line, layout)):
            parts[-len(cell) :] = [[cell, [line]]]
            continue
        parts.append(line)
    return parts


def _first_cell(parts: list[TextLine | CellRow], beside: TextLine, layout: _Layout) -> list[TextLine]:
    """Returns the last lines of `parts` if they are a cell to the left of `beside`. A column of text is too long."""
    cell: list[TextLine] = []
    for part in reversed(parts[-MAX_CELL_LINES:]):
        if isinstance(part, list) or part.right > beside.left or (cell and not layout.is_next_line(part, cell[0])):
            break
        cell.insert(0, part)
    if not cell or len(cell) == MAX_CELL_LINES:
        return []
    return cell if cell[-1].y - beside.size / 2 <= beside.y <= cell[0].y + 3 * beside.size else []


def _paragraphs(parts: list[TextLine | CellRow], layout: _Layout) -> Iterator[list[TextLine] | tuple[CellRow]]:
    """Yields the lines of each heading, paragraph and item, and each row of a table by itself."""
    lines: list[TextLine] = []
    for part in parts:
        if lines and (isinstance(part, list) or not _continues(lines, part, layout)):
            yield lines
            lines = []
        if isinstance(part, list):
            yield (part,)
        else:
            lines.append(part)
    yield from filter(None, [lines])


def _continues(lines: list[TextLine], line: TextLine, layout: _Layout) -> bool:
    last = lines[-1]
    if abs(last.size - line.size) > 0.1 * layout.size:
        return False
    is_full = not layout.ends_early(last, line)
    if _MARKER.match(line.text) and (not is_full or closing_mark(last.text) or _MARKER.match(lines[0].text)):
        return False
    if last.page != line.page or line.y > last.y:  # A page or a column has ended.
        return is_full and last.is_bold == line.is_bold and (not closing_mark(last.text) or _is_cut(last, line, layout))
    is_indented = line.left > last.left + line.size and closing_mark(last.text) and not _MARKER.match(lines[0].text)
    return layout.is_next_line(last, line) and not is_indented and (is_full or last.size > layout.size)


def _is_cut(last: TextLine, line: TextLine, layout: _Layout) -> bool:
    """Returns whether a full line that ends a sentence and a page also reaches the very edge of the text."""
    return layout.right_edges[_column(last)] - last.right < line.first_word


def _block(group: list[TextLine] | tuple[CellRow], layout: _Layout) -> tuple[TextBlock, float]:
    """Returns a block, with the place at which its first line begins."""
    if isinstance(group, tuple):
        [row] = group
        return TextBlock(BlockKind.table, table_line(map(layout.text, row)), page=row[0][0].page), row[0][0].left
    first, text = group[0], layout.text(group)
    is_larger = first.size > 1.08 * layout.size
    is_set_off = all(line.is_bold for line in group) and closing_mark(text) != "." and not _MARKER.match(text)
    if (is_larger or is_set_off) and count_words(text) <= MAX_HEADING_WORDS:
        return TextBlock(BlockKind.heading, text, -round(2 * first.size), first.page), first.left
    if marker := _MARKER.match(text):
        sign = f"{marker['number']}." if marker["number"] else "-"
        return TextBlock(BlockKind.items, f"{sign} {text[marker.end() :]}", page=first.page), first.left
    return TextBlock(BlockKind.paragraph, text, page=first.page), first.left


def _merged(found: Iterator[tuple[TextBlock, float]]) -> list[TextBlock]:
    """Joins consecutive items into a list, and consecutive rows into a table without its repeated header."""
    groups: list[tuple[TextBlock, list[str]]] = []
    indents: list[float] = []
    for block, left in found:
        if not (block.kind in (BlockKind.items, BlockKind.table) and groups and groups[-1][0].kind is block.kind):
            groups.append((block, [block.text]))
            indents = [left]
            continue
        lines = groups[-1][1]
        if block.kind is BlockKind.items:
            indents = [*(indent for indent in indents if indent < left - 12), left]
            lines.append(f"{'  ' * (len(indents) - 1)}{block.text}")
        elif block.text != lines[0]:
            lines.append(block.text)
    return [replace(block, text="\n".join(lines)) for block, lines in groups if block.text]
