"""The common form of all document formats: a list of headings, paragraphs, lists, tables and code."""

import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

import regex

from raft_ray.matching.normalise import count_words

_INVISIBLE = regex.compile(r"[\p{Cc}\p{Cs}\u00ad\u200b\ufeff--\s]", regex.VERSION1)
MAX_TEXT_BYTES = 20 * 2**20
"""The limit for text and its markup, all of which is parsed: a text file, or an Office file once unpacked."""
WHOLE_WORDS = 500
"""The most words of an answer."""
COLONS = (":", "：")
INDENT = "\ufdd3"
"""This noncharacter stands for a space at the start of a line, which HTML would drop."""
UNTITLED_SLIDE = "Untitled slide"


class BlockKind(StrEnum):
    """What a part of a document is. `items` is a bulleted or numbered list."""

    heading = "heading"
    paragraph = "paragraph"
    items = "items"
    definitions = "definitions"
    table = "table"
    code = "code"


class Omission(StrEnum):
    """Why a block is not taught. A value names such blocks, and after its semicolon tells the user what to do."""

    unclear = "turned texts and texts with an unknown symbol, a field or an unmarked inner table; write them plainly"
    unmarked_table = "tables without a marked header for each value; give each column a header of its own, in bold"
    unruled_table = "tables and other columns without rules; copy them into a Markdown file to have them taught"
    too_long = f"code blocks, items and rows of more than {WHOLE_WORDS} words; split them"
    comments = "readers' comments; copy the true ones into a document"
    scanned = "scanned pages; add their text with an OCR program such as OCRmyPDF"


@dataclass(frozen=True)
class TextBlock:
    """A part of a document. A table has a line for each row. The lines below an item or a term are indented."""

    kind: BlockKind
    text: str
    level: int = 0
    """The depth of a heading. Smaller is higher."""
    page: int | None = None
    """The page on which it begins, in a format that has pages."""
    omission: Omission | None = None


@dataclass(frozen=True)
class Document:
    """The content of a file, or of one row of a table of texts."""

    file: str
    blocks: Sequence[TextBlock]
    title: str = ""
    """The title from the file's metadata, if it has one."""
    pages: int = 0
    source_text: str = ""
    """The text that the file holds, with which the blocks are compared to notice a loss."""
    notices: Sequence[str] = ()
    """A line for each kind of content that was left out."""


class UnreadableError(Exception):
    """A file gives no text. The message names the cause and the fix."""


class TooLargeError(Exception):
    """A file is above a limit. The message names the limit."""


def text_length(text: str) -> int:
    """Returns the number of words that `text` counts as. A long word, such as a URL, counts as several."""
    return max(count_words(text), len(text) // 12)


def visible_text(text: str) -> str:
    """Returns `text` in NFC, without control characters and soft hyphens."""
    return unicodedata.normalize("NFC", _INVISIBLE.sub("", text))


def single_spaced(text: str) -> str:
    """Returns the visible `text` with single spaces between its words."""
    return " ".join(visible_text(text).split())
