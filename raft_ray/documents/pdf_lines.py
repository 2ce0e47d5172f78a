"""Reads the lines of a PDF with their places and fonts, by PDFium. Forms and scripts are not loaded."""

from __future__ import annotations

import ctypes
import math
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pypdfium2 as pdfium
import pypdfium2.raw as raw
import regex

from raft_ray.documents.blocks import TooLargeError, UnreadableError

MAX_PAGES = 5000
CELL_GAP = 0.9
"""Two words with a gap of this many font sizes stand in different cells, or are an item's marker and its text."""

_LINE_END_HYPHENS = "\x02\ufffe"
"""PDFium puts these in the place of a hyphen at the end of a line."""
_WORD = regex.compile(rf"[^\s\0{_LINE_END_HYPHENS}]+[{_LINE_END_HYPHENS}]?")
_AS_HYPHEN = str.maketrans(_LINE_END_HYPHENS, "--")


@dataclass(frozen=True)
class TextLine:
    """Words that follow each other on one baseline. Lengths are in points, and `y` grows upwards."""

    text: str
    page: int
    left: float
    right: float
    y: float
    size: float
    is_bold: bool
    first_word: float
    """The width of the first word."""


def read_text_lines(path: Path) -> tuple[list[list[TextLine]], list[int]]:
    """Returns the lines of each page in the order in which they are drawn, and the numbers of the scanned pages.

    Raises:
        UnreadableError: if the file is encrypted or broken.
        TooLargeError: if it has more than `MAX_PAGES` pages.
    """
    pages, scanned = [], []
    try:
        with closing(pdfium.PdfDocument(path)) as pdf:
            if len(pdf) > MAX_PAGES:
                raise TooLargeError(f"has {len(pdf):,} pages, and the limit is {MAX_PAGES:,}; split it")
            for number in range(1, len(pdf) + 1):
                with closing(pdf[number - 1]) as page, closing(page.get_textpage()) as text:
                    lines = list(_joined(list(_words(text, number))))
                    # A scan may carry a page number as text.
                    if len(lines) <= 1 and any(page.get_objects(filter=[raw.FPDF_PAGEOBJ_IMAGE])):
                        scanned.append(number)
                    pages.append(lines)
    except pdfium.PdfiumError as error:
        if error.err_code in (raw.FPDF_ERR_PASSWORD, raw.FPDF_ERR_SECURITY):
            raise UnreadableError("is encrypted; save a copy without a password") from error
        raise UnreadableError("is a broken PDF; export it again") from error
    return pages, scanned


def _words(text: Any, page: int) -> Iterator[tuple[TextLine, bool]]:
    """Yields each word, and whether the file has a space before it. PDFium adds the others where it sees a gap."""
    handle = text.raw
    codes = (raw.FPDFText_GetUnicode(handle, index) for index in range(text.count_chars()))
    characters = "".join(chr(code) if code <= 0x10FFFF else " " for code in codes)
    box, matrix = raw.FS_RECTF(), raw.FS_MATRIX()
    x, y, flags = ctypes.c_double(), ctypes.c_double(), ctypes.c_int()
    font = ctypes.create_string_buffer(128)
    for word in _WORD.finditer(characters):
        first = word.start()
        raw.FPDFText_GetCharOrigin(handle, first, x, y)
        raw.FPDFText_GetLooseCharBox(handle, word.end() - 1, box)
        raw.FPDFText_GetMatrix(handle, first, matrix)
        raw.FPDFText_GetFontInfo(handle, first, font, len(font), flags)
        size = round(raw.FPDFText_GetFontSize(handle, first) * math.hypot(matrix.c, matrix.d), 1) or 1.0
        letters = word[0].translate(_AS_HYPHEN).encode("utf-16", "surrogatepass").decode("utf-16", "ignore")
        left, right = sorted((x.value, box.right))
        is_spaced = first > 0 and not raw.FPDFText_IsGenerated(handle, first - 1)
        yield (
            TextLine(letters, page, left, right, y.value, size, b"bold" in font.value.lower(), right - left),
            is_spaced,
        )


def _joined(words: list[tuple[TextLine, bool]]) -> Iterator[TextLine]:
    if not words:
        return
    # A word processor writes its spaces, so a gap without one separates two narrow cells. TeX writes none.
    writes_spaces = 2 * sum(is_spaced for _, is_spaced in words) > len(words)
    line = words[0][0]
    for word, is_spaced in words[1:]:
        size = max(line.size, word.size)
        gap = max(word.left - line.right, line.left - word.right)  # Arabic and Hebrew run to the left.
        is_other_cell = writes_spaces and not is_spaced and word.size == line.size and gap > 0.15 * size
        # Justified text may have wide spaces.
        if abs(word.y - line.y) < size / 2 and gap < (3 if is_spaced else 1) * CELL_GAP * size and not is_other_cell:
            line = replace(
                line,
                text=f"{line.text} {word.text}",
                left=min(line.left, word.left),
                right=max(line.right, word.right),
                size=size,
                is_bold=line.is_bold and word.is_bold,
            )
        else:
            yield line
            line = word
    yield line
