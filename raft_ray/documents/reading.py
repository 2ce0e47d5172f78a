"""Reads a file as a `Document`, and names what is left out of it. The libraries are imported when they are needed."""

import codecs
import io
import re
import zipfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from textwrap import shorten

from raft_ray.data.files.text_encodings import UNDECODED, UTF8, WINDOWS, file_encoding
from raft_ray.documents.blocks import MAX_TEXT_BYTES, BlockKind, Document, TextBlock, TooLargeError, UnreadableError
from raft_ray.documents.contents import without_contents
from raft_ray.documents.marks import GAP, resolve_marks
from raft_ray.documents.plain_text import text_blocks
from raft_ray.errors import first_line
from raft_ray.storage.json_files import Unusable

MAX_BYTES = 100 * 2**20
"""The limit for a PDF or an Office file, most of which may be images."""
LOST_SHARE = 0.05
MIN_LOST_WORDS = 10
"""A loss is named if at least this share and this number of a file's words stand nowhere in its blocks."""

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
    except UnreadableError, TooLargeError:
        raise
    except Unusable as error:
        raise UnreadableError(str(error).partition(" (in Excel")[0]) from error
    except OSError as error:
        raise UnreadableError(f"cannot be read ({error.strerror or first_line(error)})") from error
    except Exception as error:  # The parsers raise anything on a damaged file.
        raise UnreadableError(f"is broken ({type(error).__name__}); save it again") from error
    if document.scanned_pages and len(document.scanned_pages) == document.pages:
        raise UnreadableError("is scanned, and has no text; add it with an OCR program such as OCRmyPDF")
    blocks, unclear = resolve_marks(document.blocks)
    notices = [*_unclear_notices(unclear), *_loss_notices(document)]
    if not (blocks := without_contents(blocks)):
        raise UnreadableError("; ".join(["has no text", *notices]))
    return replace(document, blocks=blocks, notices=notices)


def _unclear_notices(pieces: Sequence[TextBlock]) -> Iterator[str]:
    if pieces:
        pages = ", ".join(map(str, sorted({piece.page for piece in pieces if piece.page})))
        where = f" (pages: {shorten(pages, 80, placeholder=' …')})" if pages else ""
        sample = " ".join(pieces[0].text.replace(GAP, "…").split())[:60]
        yield f'unclear sentences or table rows are left out: {len(pieces):,}{where}, such as "{sample}"'


def _loss_notices(document: Document) -> Iterator[str]:
    """Compares the words of the source with those of the blocks."""
    kept = " ".join([document.title, *(block.text for block in document.blocks)])
    known = set(re.findall(r"[^\W\d_]+", kept))
    words = re.findall(r"[^\W\d_]{3,}", document.source_text)
    lost = [word for word in words if word not in known]
    if len(lost) >= max(MIN_LOST_WORDS, LOST_SHARE * len(words)):
        sample = " ".join(lost[:8])[:80]
        yield f'at least {len(lost):,} of its {len(words):,} words are hidden, struck or unread, such as "{sample}"'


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


def _markdown(path: Path, encoding: str | None) -> Document:
    from raft_ray.documents.html_blocks import read_html
    from raft_ray.documents.markup import markdown_as_html

    return read_html(str(path), markdown_as_html(_decoded(path, encoding), is_mdx=path.suffix.lower() == ".mdx"))


def _restructured_text(path: Path, encoding: str | None) -> Document:
    from raft_ray.documents.html_blocks import read_html
    from raft_ray.documents.markup import restructured_text_as_html

    text = _decoded(path, encoding)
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


def _office(path: Path, _: str | None) -> Document:
    from raft_ray.documents.html_blocks import read_html
    from raft_ray.documents.office import office_as_html

    with path.open("rb") as file:
        if file.read(len(_OLE)) == _OLE:
            raise UnreadableError(f"is encrypted, or in an older format; save it as {path.suffix} without a password")
    html, title, source_text = office_as_html(path)
    heading = [TextBlock(BlockKind.heading, title)] if title else []
    return Document(str(path), [*heading, *read_html(str(path), html).blocks], source_text=source_text)


def _pdf(path: Path, _: str | None) -> Document:
    from raft_ray.documents.pdf_blocks import read_pdf

    return read_pdf(path)


READERS: dict[str, Callable[[Path, str | None], Document]] = {
    ".md": _markdown,
    ".markdown": _markdown,
    ".mdx": _markdown,
    ".rst": _restructured_text,
    ".txt": _text,
    ".html": _html,
    ".htm": _html,
    ".pdf": _pdf,
    ".docx": _office,
    ".pptx": _office,
}
"""The reader of each file ending."""
