"""Reads the lines and tables of a PDF's pages. liteparse finds the regions of each page, and their reading order.

OCR is off, so nothing is downloaded.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import combinations, groupby
from pathlib import Path
from typing import Any

import pypdfium2 as pdfium
import pypdfium2.raw as raw
from liteparse import LiteParse

from raft_ray.documents.blocks import TooLargeError, UnreadableError, single_spaced
from raft_ray.documents.marks import TICKED, UNTICKED
from raft_ray.documents.pdf_tables import CellGrid, ruled_tables, with_open_tables
from raft_ray.documents.pdf_words import Box, TextSpan, join_words, read_words

MAX_PAGES = 5000
MAX_FIELD_WORDS = 4
"""Longer texts that stand side by side are columns of prose, and no label with its value."""


@dataclass
class Page:
    """The lines and tables of a page in reading order."""

    number: int
    height: float
    regions: list[tuple[str, list[TextSpan | CellGrid]]]
    """liteparse's kind of each region, and its content."""
    turned: str
    """The text that runs across the other lines."""
    hidden: str
    is_scan: bool

    @property
    def lines(self) -> list[TextSpan]:
        return [part for _, parts in self.regions for part in parts if isinstance(part, TextSpan)]


def read_pages(path: Path) -> list[Page]:
    """Reads a PDF. Raises `UnreadableError` if it is encrypted or broken, and `TooLargeError` above `MAX_PAGES`."""
    parser = LiteParse(
        ocr_enabled=False,
        max_pages=MAX_PAGES,
        extract_blocks=True,
        extract_vector_graphics=True,
        extract_form_fields=True,
        keep_headers_footers=True,  # It would also remove the lines that differ in a number, such as a price.
        skip_diagonal_text=True,
        quiet=True,
    )
    pages = []
    try:
        with closing(pdfium.PdfDocument(path)) as pdf:
            if len(pdf) > MAX_PAGES:
                raise TooLargeError(f"has {len(pdf):,} pages, and the limit is {MAX_PAGES:,}; split it")
            for layout in parser.parse(path).pages:
                with closing(pdf[layout.page_num - 1]) as page:
                    pages.append(_read_page(page, layout))
    except pdfium.PdfiumError as error:
        if error.err_code in (raw.FPDF_ERR_PASSWORD, raw.FPDF_ERR_SECURITY):
            raise UnreadableError("is encrypted; save a copy without a password") from error
        raise UnreadableError("is a broken PDF; export it again") from error
    kinds = Counter(kind for page in pages for kind, parts in page.regions for _ in parts)
    if kinds["code"] > 3 * kinds["paragraph"]:  # A typewritten document is no code.
        for page in pages:
            page.regions = [("paragraph" if kind == "code" else kind, parts) for kind, parts in page.regions]
    return pages


def _read_page(page: Any, layout: Any) -> Page:
    rules = list(_rules(layout.vector_graphics))
    words, turned, hidden = read_words(page, rules)
    regions = _Regions(layout.blocks)
    for field in layout.form_fields or ():
        _insert_field(words, field)
    if len(turned) > len(words):  # The page lies on its side, where liteparse's places do not hold.
        rules, regions, readings = [], _Regions([]), []
        for rotation in (0, 90, 180, 270):
            page.set_rotation(rotation)
            readings.append(read_words(page, rules))
        words, turned, hidden = max(readings, key=lambda reading: len(reading[0]))
    tables, taken = ruled_tables(words, rules)
    parts: list[TextSpan | CellGrid] = []
    for is_taken, indices in groupby(range(len(words)), key=taken.__contains__):
        if is_taken:
            parts += [tables[index] for index in indices if index in tables]
        else:
            groups = groupby(join_words([words[index] for index in indices]), key=regions.index)
            parts += with_open_tables([span for _, group in groups for span in _by_rows(list(group))], regions.is_table)
    # A scan may carry a page number as text.
    is_bare = len(parts) <= 1 and not tables and all(isinstance(part, TextSpan) for part in parts)
    is_scan = is_bare and any(page.get_objects(filter=[raw.FPDF_PAGEOBJ_IMAGE]))
    turned_text, hidden_text = (" ".join(word.text for word in each) for each in (turned, hidden))
    return Page(layout.page_num, page.get_height(), regions.fill(parts), turned_text, hidden_text, is_scan)


class _Regions:
    """The paragraphs, headings, items and tables that liteparse has found on a page."""

    def __init__(self, blocks: Sequence[Any]) -> None:
        blocks = [block for block in blocks if block.bbox and block.kind not in ("rule", "figure")]
        self.kinds = [block.kind for block in blocks] or ["paragraph"]
        self.boxes = [_box(block.bbox) for block in blocks]
        self.by_area = sorted(
            range(len(blocks)), key=lambda index: blocks[index].bbox.width * blocks[index].bbox.height
        )

    def index(self, span: TextSpan) -> int | None:
        return next((index for index in self.by_area if span.is_in(self.boxes[index])), None)

    def is_table(self, span: TextSpan) -> bool:
        return any(kind == "table" and span.is_in(box) for kind, box in zip(self.kinds, self.boxes, strict=False))

    def fill(self, parts: Sequence[TextSpan | CellGrid]) -> list[tuple[str, list[TextSpan | CellGrid]]]:
        """Sorts the parts into the regions. If regions overlap, the parts keep the order in which they are drawn."""
        placed: list[tuple[int, TextSpan | CellGrid]] = []
        for part in parts:
            found = set(map(self.index, part.spans if isinstance(part, CellGrid) else [part]))
            placed.append(
                (min((each for each in found if each is not None), default=placed[-1][0] if placed else 0), part)
            )
        if not any(_overlap(*pair) for pair in combinations(self.boxes, 2)):
            placed.sort(key=lambda each: each[0])
        groups = groupby(placed, key=lambda each: each[0])
        return [(self.kinds[index], [part for _, part in group]) for index, group in groups]


def _overlap(one: Box, other: Box) -> bool:
    """Returns whether two boxes share more than the space between two lines."""
    return all(min(one[axis + 2], other[axis + 2]) - max(one[axis], other[axis]) > 8 for axis in (0, 1))


def _box(rectangle: Any) -> Box:
    return rectangle.x - 1, rectangle.y - 1, rectangle.x + rectangle.width + 1, rectangle.y + rectangle.height + 1


def _rules(graphics: Any) -> Iterator[Box]:
    """Yields the straight lines of a page. Word draws them as thin rectangles."""
    for line in graphics.lines:
        if line.stroke:
            yield min(line.x1, line.x2), min(line.y1, line.y2), max(line.x1, line.x2), max(line.y1, line.y2)
    for left, top, width, height in (shape.bbox for shape in graphics.shapes if shape.fill and not shape.has_curve):
        if height < 2.5 and width > height:
            yield left, top + height / 2, left + width, top + height / 2
        elif width < 2.5:
            yield left + width / 2, top, left + width / 2, top + height


def _insert_field(words: list[TextSpan], field: Any) -> None:
    """Puts the value of a form's field beside the nearest word of its line, or else after the line above it."""
    is_box = field.type in ("checkbox", "radio", "radiobutton")
    value = (TICKED if field.checked else UNTICKED) if is_box else single_spaced(field.value or "")
    if not (value and field.rect) or ("button" in field.type and not is_box):
        return
    left, top, right, bottom = _box(field.rect)
    level = [index for index, word in enumerate(words) if top <= word.y - word.size / 3 <= bottom]
    above = [index for index, word in enumerate(words) if word.y <= top + 2 and word.left < right and word.right > left]
    if level:
        index = min(level, key=lambda index: max(left - words[index].right, words[index].left - right))
        place = index + (words[index].left <= left)
        word = words[index] = replace(words[index], is_spaced=words[index].is_spaced or place == index)
        words.insert(place, TextSpan(value, left, min(right, left + len(value) * word.size / 2), word.y, word.size))
    else:
        index = max(above, key=lambda index: (words[index].y, index), default=len(words) - 1)
        size = words[index].size if words else 10.0
        words.insert(index + 1, TextSpan(value, left, right, top + size, size))


def _by_rows(spans: list[TextSpan]) -> list[TextSpan]:
    """Sorts a region by rows if it is a form or a table, which may be drawn column by column."""
    counts = Counter(round(span.y) for span in spans)
    is_level = min(counts.values()) > 1 and all(len(span.text.split()) <= MAX_FIELD_WORDS for span in spans)
    return sorted(spans, key=lambda span: (round(span.y), span.left)) if is_level else spans
