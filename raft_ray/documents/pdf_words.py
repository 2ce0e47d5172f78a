"""Reads the words that a PDF's page shows, in the order in which they are drawn, with PDFium.

liteparse finds the layout, but its text has lost what tells "$14¹" from "$141", and a struck or hidden word from a
valid one. So the words come from here. Places are in points from the top left corner of the shown page.
"""

import ctypes
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Any, NamedTuple

import numpy as np
import pypdfium2 as pdfium
import pypdfium2.raw as raw
import regex

from raft_ray.documents.marks import raised
from raft_ray.documents.symbol_fonts import shown_text

CELL_GAP = 0.9
"""Two words with a gap of this many font sizes stand in different cells."""
MIN_CONTRAST = 16
"""A word is hidden if the brightness of its place on the rendered page varies by less, out of 255."""
MAX_PIXELS = 2000
WATERMARK_SIZE = 36

_WORD = regex.compile(r"[^\s\x02\ufffe]+[\x02\ufffe]?")
_LETTERS = dict.fromkeys((*range(0x20), *range(0x80, 0xA0)), "\uf000") | {0x02: "-", 0xFFFE: "-"}
"""A control code is a symbol of its font. PDFium puts the last two in the place of a hyphen at the end of a line."""

Box = tuple[float, float, float, float]
"""The left, top, right and bottom edges."""


@dataclass(frozen=True)
class TextSpan:
    """A word, or words that follow each other on one baseline."""

    text: str
    left: float
    right: float
    y: float
    size: float
    is_bold: bool = False
    is_spaced: bool = True
    """Whether the file has a space before it. Other spaces are only gaps."""
    kind: str = ""
    """It is "table" for a table with rules, "cell" in a table without, or else liteparse's kind of its region."""
    region: tuple[float, float] = (0, 0)
    """The left and the right edge of the lines in its region."""
    rows: list[list[list[TextSpan]]] = field(default_factory=list, compare=False)
    """The lines of each cell of a table. A merged cell is the same list at each place that it covers."""

    def is_in(self, box: Box) -> bool:
        return box[0] <= (self.left + self.right) / 2 <= box[2] and box[1] <= self.y - self.size / 3 <= box[3]

    def joined(self, space: str, other: TextSpan) -> TextSpan:
        """Returns both spans as one. It has the larger font, unless that is only a bullet's."""
        is_symbol = len(self.text) == 1 and not self.text.isalnum()
        main = other if is_symbol or other.size > self.size else self
        left, right = min(self.left, other.left), max(self.right, other.right)
        return TextSpan(self.text + space + other.text, left, right, main.y, main.size, self.is_bold and other.is_bold)


class _Style(NamedTuple):
    y: float
    size: float
    is_bold: bool
    is_turned: bool
    is_watermark: bool
    colour: tuple[int, ...]
    font: str


def read_words(page: Any, rules: Sequence[Box]) -> tuple[list[TextSpan], list[TextSpan], list[TextSpan]]:
    """Returns the upright, the turned and the hidden words of a page, without watermarks and words struck by rules."""
    text = page.get_textpage()
    codes = (raw.FPDFText_GetUnicode(text, index) for index in range(text.count_chars()))
    characters = "".join(chr(code) if code <= 0x10FFFF else " " for code in codes)
    scale = min(1.0, MAX_PIXELS / max(page.get_size()))
    pixels = np.array(page.render(scale=scale, grayscale=True, draw_annots=False).to_pil())
    letters = _Letters(page, text)
    across: dict[int, list[Box]] = {}
    for rule in rules:
        across.setdefault(round(rule[1]), []).append(rule)
    upright: list[TextSpan] = []
    turned: list[TextSpan] = []
    hidden: list[TextSpan] = []
    for word in _WORD.finditer(characters):
        for style, group in groupby(range(*word.span()), key=letters.style):
            indices = list(group)
            is_spaced = indices[0] == word.start() > 0 and not raw.FPDFText_IsGenerated(text, indices[0] - 1)
            heights = range(round(style.y - 0.45 * style.size), round(style.y - 0.15 * style.size) + 1)
            if strokes := [rule for y in heights for rule in across.get(y, ()) if rule[3] - rule[1] < 1]:
                middles = {index: sum(letters.extent(index, index)) / 2 for index in indices}
                indices = [at for at, x in middles.items() if not any(rule[0] <= x <= rule[2] for rule in strokes)]
            if not indices or style.is_watermark:
                continue
            left, right = letters.extent(indices[0], indices[-1])
            # Wide letter spacing can put each letter of a word into a cell of its own.
            is_spread = right - left > 1.5 * style.size * len(indices) and not style.is_turned
            for piece in ([index] for index in indices) if is_spread else [indices]:
                written = "".join(characters[index] for index in piece).translate(_LETTERS)
                written = written.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
                written = shown_text(written, style.font, is_decoded=True)
                edges = letters.extent(piece[0], piece[0]) if is_spread else (left, right)
                span = TextSpan(written, *edges, style.y, style.size, style.is_bold, is_spaced)
                (turned if style.is_turned else upright if _is_visible(span, pixels, scale) else hidden).append(span)
    return upright, turned, hidden


class _Letters:
    """Looks up the places and styles of a page's characters."""

    def __init__(self, page: Any, text: Any) -> None:
        self.text = text.raw
        self.styles: dict[int | None, _Style] = {}
        left, bottom, right, top = page.get_bbox()
        turns = {0: (1, 0, 0, -1, -left, top), 90: (0, 1, 1, 0, -bottom, -left)}
        turns |= {180: (-1, 0, 0, 1, right, -bottom), 270: (0, -1, -1, 0, top, right)}
        self.to_view = pdfium.PdfMatrix(*turns[page.get_rotation()])

    def extent(self, first: int, last: int) -> tuple[float, float]:
        """Returns the left and the right edge of a range of characters."""
        box, edges = raw.FS_RECTF(), []
        for index in {first, last}:
            raw.FPDFText_GetLooseCharBox(self.text, index, box)
            edges += [self.to_view.on_point(box.left, box.top)[0], self.to_view.on_point(box.right, box.bottom)[0]]
        return min(edges), max(edges)

    def style(self, index: int) -> _Style:
        key = ctypes.cast(raw.FPDFText_GetTextObject(self.text, index), ctypes.c_void_p).value
        if key not in self.styles:
            x, y, matrix, font = ctypes.c_double(), ctypes.c_double(), raw.FS_MATRIX(), ctypes.create_string_buffer(128)
            channels = [ctypes.c_uint() for _ in "RGBA"]
            raw.FPDFText_GetCharOrigin(self.text, index, x, y)
            raw.FPDFText_GetMatrix(self.text, index, matrix)
            raw.FPDFText_GetFontInfo(self.text, index, font, len(font), ctypes.c_int())
            raw.FPDFText_GetFillColor(self.text, index, *channels)
            *colour, opacity = (channel.value for channel in channels)
            view = pdfium.PdfMatrix.from_raw(matrix).multiply(self.to_view)
            angle = abs(math.degrees(math.atan2(view.b, view.a)))
            size = round(abs(raw.FPDFText_GetFontSize(self.text, index)) * math.hypot(view.c, view.d), 1) or 1.0
            is_pale = 150 < min(colour) < 255 or 0 < opacity < 160
            is_watermark = (size >= WATERMARK_SIZE and is_pale) or (size >= WATERMARK_SIZE / 2 and 10 < angle < 80)
            name = font.value.decode("latin-1")
            is_bold = regex.search(r"(?i)bold|black|-medi$|bx\d", name) is not None
            baseline = round(self.to_view.on_point(x.value, y.value)[1], 1)
            self.styles[key] = _Style(baseline, size, is_bold, angle > 10, is_watermark, tuple(colour), name)
        return self.styles[key]


def _is_visible(word: TextSpan, pixels: np.ndarray, scale: float) -> bool:
    """Returns whether a word leaves ink. It leaves none if it is white on white, covered, or off the page."""
    if word.right - word.left < 3:
        return True
    top = word.y - (0.6 if any(map(str.isalnum, word.text)) else 0.8) * word.size
    rows = slice(max(0, int(top * scale)), max(0, math.ceil(word.y * scale)) + (word.text[0] == "_") * 3)
    place = pixels[rows, max(0, math.ceil(word.left * scale)) : max(0, int(word.right * scale))]
    return place.size > 0 and int(place.max()) - int(place.min()) >= MIN_CONTRAST


def join_words(words: Sequence[TextSpan]) -> Iterator[TextSpan]:
    """Joins the words of each line, up to a gap that is as wide as the gap between two cells. Raised text is marked."""
    line = words[0]
    for word in words[1:]:
        size = max(line.size, word.size)
        gap = max(word.left - line.right, line.left - word.right)  # Arabic and Hebrew run to the left.
        is_smaller = min(line.size, word.size) < 0.9 * size
        is_level = abs(word.y - line.y) <= (0.7 if is_smaller and gap > -0.2 * size else 0.4) * size
        widest = 3 * CELL_GAP if word.is_spaced else CELL_GAP  # Justified text has wide spaces.
        if not is_level or gap > widest * size:
            yield line
            line = word
            continue
        if word.size <= line.size and line.y - word.y > 0.2 * size and len(word.text) < 12:
            word = replace(word, text=raised(word.text), y=line.y)
        elif line.size < word.size and word.y - line.y > 0.2 * size and len(line.text) < 4:
            line = replace(line, text=raised(line.text))
        line = line.joined(" " if word.is_spaced or gap > 0.12 * size else "", word)
    yield line
