"""Reads a Markdown, text, HTML, PDF or Word file as a `Document`. The libraries are imported when they are needed."""

from __future__ import annotations

import io
import re
import zipfile
from collections.abc import Callable
from pathlib import Path

from raft_ray.data.files.text_encodings import file_encoding
from raft_ray.documents.blocks import (
    BlockKind,
    Document,
    TextBlock,
    TooLargeError,
    UnreadableError,
    single_spaced,
    visible_text,
)
from raft_ray.errors import first_line
from raft_ray.matching.faq_parts import is_list
from raft_ray.matching.sentences import LIST_ITEM
from raft_ray.storage.json_files import Unusable

MAX_BYTES = 100 * 2**20
"""The limit for a PDF or a Word file, most of which may be images."""
MAX_TEXT_BYTES = 20 * 2**20
"""The limit for text and its markup, all of which is parsed: a file of another type, or a Word file once unpacked."""
_UNREAD_PARTS = ("word/media/", "word/embeddings/", "word/fonts/")

_FRONT_MATTER = re.compile(r"\A---\n(?=[\w-]+:)(.{0,5000}?)\n---\n", re.DOTALL)
_OLE = b"\xd0\xcf\x11\xe0"
"""The signature of Word's older format, which encrypted `.docx` files have too."""


def check_size(path: Path) -> None:
    """Raises `TooLargeError` if a file, or the content of a Word file, is above its limit."""
    limit = MAX_BYTES if path.suffix.lower() in (".pdf", ".docx") else MAX_TEXT_BYTES
    if (size := path.stat().st_size) > limit:
        raise TooLargeError(f"has {size / 2**20:,.1f} MiB, and the limit is {limit >> 20} MiB; split it")
    if path.suffix.lower() == ".docx" and zipfile.is_zipfile(path):
        with zipfile.ZipFile(path) as archive:
            size = sum(
                member.file_size for member in archive.infolist() if not member.filename.startswith(_UNREAD_PARTS)
            )
        if size > MAX_TEXT_BYTES:
            raise TooLargeError(
                f"unpacks to {size / 2**20:,.1f} MiB of text, and the limit is {MAX_TEXT_BYTES >> 20} MiB; split it"
            )


def read_document(path: Path, encoding: str | None = None) -> Document:
    """Reads a file with one of the endings of `READERS`.

    Args:
        encoding: `data.encoding`, for a text file that is not in Unicode or Windows-1252.

    Raises:
        UnreadableError: if the file is empty, scanned, encrypted or broken.
        TooLargeError: if it is above a limit.
    """
    try:
        check_size(path)
        if not path.stat().st_size:
            raise UnreadableError("is empty")
        document = READERS[path.suffix.lower()](path, encoding)
    except (UnreadableError, TooLargeError):
        raise
    except Unusable as error:
        raise UnreadableError(str(error).partition(" (in Excel")[0]) from error
    except OSError as error:
        raise UnreadableError(f"cannot be read ({error.strerror or first_line(error)})") from error
    except Exception as error:  # The parsers raise anything on a damaged file.
        raise UnreadableError(f"is broken ({type(error).__name__}); save it again") from error
    if document.scanned_pages and len(document.scanned_pages) == document.pages:
        raise UnreadableError("is scanned, and has no text; add it with an OCR program such as OCRmyPDF")
    if not document.blocks:
        raise UnreadableError("has no text")
    return document


def text_blocks(text: str) -> list[TextBlock]:
    """Returns the paragraphs and lists of a plain text. A blank line separates them."""
    blocks = []
    for part in re.split(r"\n\s*\n", visible_text(text)):
        item = LIST_ITEM.search(part)
        start = item.start() if item and is_list(part) else len(part)
        blocks += [
            TextBlock(BlockKind.paragraph, single_spaced(part[:start])),
            TextBlock(BlockKind.items, part[start:].rstrip()),
        ]
    return [block for block in blocks if block.text]


def _decoded(path: Path, given: str | None) -> str:
    content = path.read_bytes()
    text = content.decode(file_encoding(io.BytesIO(content), given, path), "replace")
    if "\0" in text:
        raise UnreadableError("is no text file; save it in UTF-8")
    # Markdown takes a no-break space for a letter, and would miss the heading or the item that it follows.
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\xa0", " ")


def _text(path: Path, encoding: str | None) -> Document:
    return Document(str(path), text_blocks(_decoded(path, encoding)))


def _markdown(path: Path, encoding: str | None) -> Document:
    from markdown_it import MarkdownIt

    from raft_ray.documents.html_blocks import read_html

    text, title = _decoded(path, encoding), ""
    if front := _FRONT_MATTER.match(text):
        named = re.search(r"(?m)^title: *(.+)", front[1])
        text, title = text[front.end() :], single_spaced(named[1]).strip("\"'") if named else ""
    return Document(str(path), read_html(MarkdownIt("commonmark").enable("table").render(text))[0], title)


def _html(path: Path, encoding: str | None) -> Document:
    from raft_ray.documents.html_blocks import read_html

    content = path.read_bytes()
    return Document(str(path), *read_html(content if b"charset" in content[:2048] else _decoded(path, encoding)))


def _word(path: Path, _: str | None) -> Document:
    import mammoth

    from raft_ray.documents.html_blocks import read_html

    with path.open("rb") as file:
        if file.read(len(_OLE)) == _OLE:
            raise UnreadableError("is encrypted, or in Word's older format; save it as .docx without a password")
        converted = mammoth.convert_to_html(
            file,
            style_map="p[style-name='Title'] => h1:fresh",
            convert_image=lambda image: [],
            include_embedded_style_map=False,
            external_file_access=False,
        )
    return Document(str(path), read_html(converted.value)[0])


def _pdf(path: Path, _: str | None) -> Document:
    from raft_ray.documents.pdf_blocks import read_pdf

    return read_pdf(path)


READERS: dict[str, Callable[[Path, str | None], Document]] = {
    ".md": _markdown,
    ".markdown": _markdown,
    ".txt": _text,
    ".html": _html,
    ".htm": _html,
    ".pdf": _pdf,
    ".docx": _word,
}
"""The reader of each file ending."""
