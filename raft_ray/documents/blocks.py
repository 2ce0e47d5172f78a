"""The common form of all document formats: a list of headings, paragraphs, lists, tables and code."""

import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum

import regex

_INVISIBLE = regex.compile(r"[\p{Cc}\p{Cs}\u00ad\u200b\ufeff--\s]", regex.VERSION1)
MAX_TEXT_BYTES = 20 * 2**20
"""The limit for text and its markup, all of which is parsed: a text file, or an Office file once unpacked."""


class BlockKind(StrEnum):
    """What a part of a document is. `items` is a bulleted or numbered list."""

    heading = "heading"
    paragraph = "paragraph"
    items = "items"
    table = "table"
    code = "code"


@dataclass(frozen=True)
class TextBlock:
    """A part of a document. A list has a line for each item, and a table for each row."""

    kind: BlockKind
    text: str
    level: int = 0
    """The depth of a heading. Smaller is higher."""
    page: int | None = None
    """The page on which it begins, in a format that has pages."""


@dataclass(frozen=True)
class Document:
    """The content of a file, or of one row of a table of texts."""

    file: str
    blocks: Sequence[TextBlock]
    title: str = ""
    """The title from the file's metadata, if it has one."""
    pages: int = 0
    scanned_pages: Sequence[int] = field(default_factory=tuple)
    """The pages that have an image and no text."""
    source_text: str = ""
    """The text that the file holds, with which the blocks are compared to notice a loss."""
    notices: Sequence[str] = field(default_factory=tuple)
    """A line for each kind of content that was left out."""


class UnreadableError(Exception):
    """A file gives no text. The message names the cause and the fix."""


class TooLargeError(Exception):
    """A file is above a limit. The message names the limit."""


def visible_text(text: str) -> str:
    """Returns `text` in NFC, without control characters and soft hyphens."""
    return unicodedata.normalize("NFC", _INVISIBLE.sub("", text))


def single_spaced(text: str) -> str:
    """Returns the visible `text` with single spaces between its words."""
    return " ".join(visible_text(text).split())
