"""Reads the lines and tables of a PDF's pages. liteparse finds the regions of each page, and their reading order.

OCR is off, so nothing is downloaded.
"""

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import combinations, groupby, pairwise
from pathlib import Path
from typing import Any

import pypdfium2 as pdfium
import pypdfium2.raw as raw
from liteparse import LiteParse

from raft_ray.documents.blocks import BlockKind, Omission, TextBlock, TooLargeError, UnreadableError
from raft_ray.documents.marks import GAP
from raft_ray.documents.pdf_tables import unruled_cells, with_ruled_tables
from raft_ray.documents.pdf_words import Box, TextSpan, join_words, read_words

MAX_PAGES = 5000
MARGIN = 0.12
"""Running lines stand in this share of the page's height, at its top or bottom."""


@dataclass
class Page:
    """The lines and tables of a page in reading order."""

    number: int
    height: float
    lines: list[TextSpan]
    omitted: list[TextBlock]
    hidden: str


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
    kinds = Counter(line.kind for page in pages for line in page.lines)
    for page in pages if kinds["code"] > 3 * kinds["paragraph"] else ():  # A typewritten document is no code.
        page.lines = [replace(line, kind="paragraph") if line.kind == "code" else line for line in page.lines]
    return pages


def _read_page(page: Any, layout: Any) -> Page:
    number, rules = layout.page_num, list(_rules(layout.vector_graphics))
    words, turned, hidden = read_words(page, rules)
    # Only a guess would tell the label of a form's field, so the lines beside a field are unclear.
    fields = [field for field in layout.form_fields or () if field.rect and field.type not in ("button", "pushbutton")]
    bands = [(-math.inf, field.rect.y, math.inf, field.rect.y + field.rect.height) for field in fields]
    words = [replace(word, text=word.text + GAP) if any(map(word.is_in, bands)) else word for word in words]
    words = with_ruled_tables(words, rules)
    numbers = _line_numbers(words, page.get_height())
    groups = groupby((word for word in words if word not in numbers), key=lambda word: word.kind)
    spans = [span for kind, group in groups for span in (group if kind else join_words(list(group)))]
    cells = unruled_cells(spans)
    spans = [replace(span, kind=span.kind or "cell") if span in cells else span for span in spans]
    unplaced = " ".join([*(word.text for word in turned), *(field.value for field in fields if field.value)])
    omitted = [TextBlock(BlockKind.paragraph, unplaced, page=number, omission=Omission.unclear)] * bool(unplaced)
    # A scan may carry a page number as text.
    if len(spans) <= 1 and not any(span.rows for span in spans) and any(page.get_objects([raw.FPDF_PAGEOBJ_IMAGE])):
        omitted.append(TextBlock(BlockKind.paragraph, "", page=number, omission=Omission.scanned))
    lines = list(_in_reading_order(spans, layout.blocks))
    return Page(number, page.get_height(), lines, omitted, " ".join(word.text for word in hidden))


def _line_numbers(words: Sequence[TextSpan], height: float) -> set[TextSpan]:
    """Returns the numbers that count the lines, in ones or fives, to the left or the right of all other text."""
    text = [word for word in words if not word.text.isdecimal() and MARGIN < word.y / height < 1 - MARGIN]
    left, right = min((word.left for word in text), default=0), max((word.right for word in text), default=math.inf)
    numbers = sorted((word for word in words if word.text.isdecimal() and len(word.text) < 6), key=lambda word: word.y)
    sides = [word for word in numbers if word.right < left], [word for word in numbers if word.left > right]
    counting = [(a, b) for side in sides for a, b in pairwise(side) if int(b.text) - int(a.text) in (1, 5)]
    return set().union(*counting) if len(counting) >= max(2, sum(map(len, sides)) / 2) else set()


def _in_reading_order(spans: Sequence[TextSpan], regions: Sequence[Any]) -> Iterator[TextSpan]:
    """Yields whole lines, region by region. If regions overlap, the lines keep the order in which they are drawn."""
    regions = [region for region in regions if region.bbox and region.kind not in ("rule", "figure")]
    boxes = [(box.x - 1, box.y - 1, box.x + box.width + 1, box.y + box.height + 1) for box in (r.bbox for r in regions)]
    by_area = sorted(range(len(regions)), key=lambda index: regions[index].bbox.width * regions[index].bbox.height)
    placed: list[tuple[int, TextSpan]] = []
    for span in spans:
        placed.append((next((at for at in by_area if span.is_in(boxes[at])), placed[-1][0] if placed else 0), span))
    shared = ([min(a[at + 2], b[at + 2]) - max(a[at], b[at]) for at in (0, 1)] for a, b in combinations(boxes, 2))
    if all(min(extent) <= 8 for extent in shared):  # Neighbours share the space between two lines.
        placed.sort(key=lambda each: each[0])
    for (index, kind), group in groupby(placed, key=lambda each: (each[0], each[1].kind)):
        lines = _whole_lines([span for _, span in group])
        kind = kind or (regions[index].kind if regions and regions[index].kind in ("heading", "code") else "paragraph")
        edges = min(line.left for line in lines), max(line.right for line in lines)
        yield from (replace(line, kind=kind, region=edges) for line in lines)


def _whole_lines(spans: Sequence[TextSpan]) -> list[TextSpan]:
    """Joins the spans of each baseline, unless they belong to two columns of prose."""
    lines: list[TextSpan] = []
    for span in spans:
        last = lines[-1] if lines else None
        is_apart = last and span.left - last.right > 4 * span.size and len(last.text.split()) > 8
        if last is None or span.kind or abs(span.y - last.y) >= span.size / 2 or is_apart:
            lines.append(span)
        else:
            lines[-1] = replace(last.joined(" ", span), is_bold=span.is_bold)  # A heading's number may be plain.
    return lines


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
