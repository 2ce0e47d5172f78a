"""Cuts a document into passages, each short enough for a small teacher to read and headed by its title and headings."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from raft_ray.documents.blocks import UNTITLED_SLIDE, BlockKind, Document, TextBlock
from raft_ray.documents.excerpts import DocumentAnswer, excerpts, packed


@dataclass(frozen=True)
class DocumentPassage:
    """A part of a document that the teacher reads as a whole, and the answers that it gives."""

    file: str
    page: int | None
    title: str
    headings: tuple[str, ...]
    body: str
    answers: tuple[DocumentAnswer, ...]

    @property
    def topic(self) -> str:
        """The title and the headings in one line."""
        return " > ".join((self.title, *self.headings))

    @property
    def text(self) -> str:
        return f"{self.topic}\n\n{self.body}"

    @property
    def where(self) -> str:
        return self.file if self.page is None else f"{self.file}, page {self.page}"


def split_passages(document: Document) -> list[DocumentPassage]:
    """Returns the passages of a document in order. The title is an opening heading that is above all other headings."""
    first, *rest = document.blocks
    levels = (block.level for block in rest if block.kind is BlockKind.heading)
    has_title = first.kind is BlockKind.heading and bool(rest) and all(level > first.level for level in levels)
    path = Path(document.file)
    name = path.absolute().parent.name if path.stem.lower().lstrip("_") in ("readme", "index") else path.stem
    stated = first.text if has_title else document.title
    title = stated or name.replace("_", " ").replace("-", " ")
    passages = []
    for headings, section in _sections(rest if has_title else document.blocks):
        heading = " > ".join(headings) or stated
        found = excerpts(section, "" if heading == UNTITLED_SLIDE else heading)
        parts = [(page, text, answers) for page, text, answers in found if any(map(str.isalnum, text))]
        for texts in packed([text for _, text, _ in parts]):
            own, parts = parts[: len(texts)], parts[len(texts) :]
            answers = tuple(dict.fromkeys(answer for _, _, answers in own for answer in answers))
            passages.append(DocumentPassage(document.file, own[0][0], title, headings, "\n\n".join(texts), answers))
    return passages


def _sections(blocks: Sequence[TextBlock]) -> Iterator[tuple[tuple[str, ...], list[TextBlock]]]:
    """Yields the headings and the blocks of each section. A heading without text is read as text."""
    headings: list[TextBlock] = []
    section: list[TextBlock] = []
    for block, following in zip(blocks, [*blocks[1:], None], strict=False):
        is_empty = following is None or (following.kind is BlockKind.heading and following.level <= block.level)
        if block.kind is not BlockKind.heading or (is_empty and not block.text.endswith(":")):
            section.append(block)
            continue
        yield tuple(heading.text for heading in headings), section
        headings, section = [*(heading for heading in headings if heading.level < block.level), block], []
    yield tuple(heading.text for heading in headings), section
