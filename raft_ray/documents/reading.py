"""Reads a file as a `Document`. The libraries are imported when they are needed."""

import codecs
import io
import re
import zipfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from raft_ray.data.files.text_encodings import UNDECODED, UTF8, WINDOWS, file_encoding
from raft_ray.documents.blocks import MAX_TEXT_BYTES, BlockKind, Document, TextBlock, TooLargeError, UnreadableError
from raft_ray.documents.omissions import finished
from raft_ray.documents.passages import split_passages
from raft_ray.documents.plain_text import text_blocks
from raft_ray.errors import first_line
from raft_ray.storage.json_files import Unusable

MAX_BYTES = 100 * 2**20
"""The limit for a PDF or an Office file, most of which may be images."""

_OFFICE = (".docx", ".pptx")
_OLE = b"\xd0\xcf\x11\xe0"
"""The signature of Office's older formats, which encrypted `.docx` and `.pptx` files have too."""


def check_size(path: Path) -> None:
    """Raises `TooLargeError` if a file, or the content of an Office file, is above its limit."""
    limit = MAX_BYTES if path.suffix.lower() in (".pdf", *_OFFICE) else MAX_TEXT_BYTES
    if (size := path.stat().st_size) > limit:
        raise TooLargeError(f"has {size / 2**20:,.1f} MiB, and the limit is {limit >> 20} MiB; split it")
    if path.suffix.lower() in _OFFICE and zipfile.is_zipfile(path):
        from raft_ray.documents.office import UNREAD_PARTS

        with zipfile.ZipFile(path) as archive:
            size = sum(member.file_size for member in archive.infolist() if not UNREAD_PARTS.match(member.filename))
        if size > MAX_TEXT_BYTES:
            limit = MAX_TEXT_BYTES >> 20
            raise TooLargeError(f"unpacks to {size / 2**20:,.1f} MiB of text, and the limit is {limit} MiB; split it")


def read_document(path: Path, encoding: str | None = None) -> Document:
    """Reads a file with one of the endings of `READERS`. `encoding` is `data.encoding`.

    Raises:
        UnreadableError: if the file is empty, scanned, encrypted or broken.
        TooLargeError: if it is above a limit.
    """
    try:
        check_size(path)
        if not path.stat().st_size:
            raise UnreadableError("is empty")
        document = READERS[path.suffix.lower()](path, encoding)
    except UnreadableError, TooLargeError:
        raise
    except Unusable as error:
        raise UnreadableError(str(error).partition(" (in Excel")[0]) from error
    except OSError as error:
        raise UnreadableError(f"cannot be read ({error.strerror or first_line(error)})") from error
    except Exception as error:  # The parsers raise anything on a damaged file.
        raise UnreadableError(f"is broken ({type(error).__name__}); save it again") from error
    document = finished(document)
    if all(block.omission for block in document.blocks) or (document.notices and not split_passages(document)):
        raise UnreadableError("; ".join(["has no text to teach", *document.notices]))
    return document


def _decoded(path: Path, given: str | None) -> str:
    content = path.read_bytes()
    text = content.decode(UTF8, "surrogateescape")
    strays = len(UNDECODED.findall(text))
    if not given and 0 < 2 * strays <= len(re.findall(r"[^\0-\x7f]", text)) - strays:
        # A piece that was pasted from an older file has left its bytes in a text that is otherwise UTF-8.
        text = UNDECODED.sub(lambda stray: stray[0].encode(errors="surrogateescape").decode(WINDOWS, "replace"), text)
    else:
        text = content.decode(file_encoding(io.BytesIO(content), given, path), "replace")
    if "\0" in text:
        raise UnreadableError("is no text file; save it in UTF-8")
    # Markdown takes a no-break space for a letter, and would miss the heading or the item that it follows.
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\xa0", " ")


def _text(path: Path, encoding: str | None) -> Document:
    return Document(str(path), text_blocks(_decoded(path, encoding)))


def _markup(path: Path, encoding: str | None) -> Document:
    from raft_ray.documents.html_blocks import read_html
    from raft_ray.documents.markup import markdown_as_html, restructured_text_as_html

    text = _decoded(path, encoding)
    if path.suffix.lower() != ".rst":
        return read_html(str(path), markdown_as_html(text, is_mdx=path.suffix.lower() == ".mdx"))
    # docutils drops the directives that it does not know.
    prose = re.sub(r"(?m)^ *(?:\.\. |:[\w-]+:).*|:[\w:-]{1,40}:(?=`)|<[^<>\n]*>|https?://\S+", "", text)
    return replace(read_html(str(path), restructured_text_as_html(text)), source_text=prose)


def _html(path: Path, encoding: str | None) -> Document:
    from raft_ray.documents.html_blocks import read_html

    with path.open("rb") as file:
        declared = re.search(rb"(?i)<meta[^<>]*charset=[\"']?([\w-]+)", file.read(4096))
    with suppress(LookupError):
        name = codecs.lookup(declared[1].decode()).name if declared else "utf"
        # Browsers read Latin-1 as Windows-1252.
        encoding = encoding if name.startswith("utf") else WINDOWS if name in ("iso8859-1", "ascii") else name
    return read_html(str(path), _decoded(path, encoding), is_site=True)


def _office(path: Path, encoding: str | None) -> Document:
    from raft_ray.documents.html_blocks import read_html
    from raft_ray.documents.office import office_as_html

    with path.open("rb") as file:
        if file.read(len(_OLE)) == _OLE:
            raise UnreadableError(f"is encrypted, or in an older format; save it as {path.suffix} without a password")
    html, title, source_text = office_as_html(path)
    heading = [TextBlock(BlockKind.heading, title)] if title else []
    return Document(str(path), [*heading, *read_html(str(path), html).blocks], source_text=source_text)


def _pdf(path: Path, encoding: str | None) -> Document:
    from raft_ray.documents.pdf_blocks import read_pdf

    return read_pdf(path)


READERS = dict.fromkeys((".md", ".markdown", ".mdx", ".rst"), _markup)
READERS |= {".txt": _text, ".html": _html, ".htm": _html, ".pdf": _pdf, ".docx": _office, ".pptx": _office}
