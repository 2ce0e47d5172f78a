"""Cuts a document into passages, each short enough for a small teacher to read and headed by its title and headings."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from raft_ray.documents.blocks import BlockKind, Document, TextBlock
from raft_ray.matching.normalise import count_words
from raft_ray.matching.segmentation import word_spans
from raft_ray.matching.sentences import split_sentences

PASSAGE_WORDS = 200
"""Blocks are joined up to this length, and a longer paragraph is cut between sentences."""
WHOLE_WORDS = 500
"""A table, a list or code stays whole up to this length. Each part of a longer table repeats its header."""
CHARACTERS_PER_WORD = 12
"""A longer word, such as a URL, counts as several."""


@dataclass(frozen=True)
class DocumentPassage:
    """A part of a document that the teacher reads as a whole."""

    file: str
    page: int | None
    title: str
    headings: tuple[str, ...]
    body: str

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
    """Returns the passages of a document in order. Every word of the document stands in one of them."""
    title, blocks = _title(document)
    passages: list[DocumentPassage] = []
    headings: list[TextBlock] = []
    section: list[TextBlock] = []

    def close_section() -> None:
        path = tuple(heading.text for heading in headings)
        for group in _grouped([part for block in section for part in _parts(block)]):
            passages.append(
                DocumentPassage(document.file, group[0].page, title, path, "\n\n".join(each.text for each in group))
            )
        section.clear()

    for block, following in zip(blocks, [*blocks[1:], None], strict=False):
        is_empty = following is None or (following.kind is BlockKind.heading and following.level <= block.level)
        if block.kind is not BlockKind.heading or is_empty:  # A heading without text is read as text.
            section.append(block)
            continue
        close_section()
        headings = [*(heading for heading in headings if heading.level < block.level), block]
    close_section()
    return passages


def _title(document: Document) -> tuple[str, list[TextBlock]]:
    """Returns the title and the other blocks. The title is an opening heading that is above all other headings."""
    first, *rest = document.blocks
    levels = (block.level for block in rest if block.kind is BlockKind.heading)
    if first.kind is BlockKind.heading and rest and all(level > first.level for level in levels):
        return first.text, rest
    path = Path(document.file)
    name = path.absolute().parent.name if path.stem.lower().lstrip("_") in ("readme", "index") else path.stem
    return document.title or name.replace("_", " ").replace("-", " "), [first, *rest]


def _length(text: str) -> int:
    return max(count_words(text), len(text) // CHARACTERS_PER_WORD)


def _parts(block: TextBlock) -> list[TextBlock]:
    """Cuts a block that is too long into parts of about equal length."""
    is_prose = block.kind in (BlockKind.paragraph, BlockKind.heading)
    limit = PASSAGE_WORDS if is_prose else WHOLE_WORDS
    if _length(block.text) <= (1.25 if is_prose else 1) * limit:
        return [block]
    pieces = _sentences(block.text) if is_prose else block.text.splitlines(keepends=True)
    header = pieces.pop(0) if block.kind is BlockKind.table and _length(pieces[0]) < PASSAGE_WORDS else ""
    pieces = [part for piece in pieces for part in _cut(piece, limit)]
    lengths = list(map(_length, pieces))
    target = sum(lengths) / math.ceil(sum(lengths) / limit)
    texts = [""]
    words = 0
    for piece, length in zip(pieces, lengths, strict=True):
        if words and words + length / 2 > target:
            texts.append("")
            words = 0
        texts[-1] += piece
        words += length
    return [replace(block, text=f"{header}{text}".rstrip()) for text in texts]


def _sentences(text: str) -> list[str]:
    """Cuts `text` where its sentences begin, without losing a character."""
    starts = [0]
    end = 0
    for sentence in split_sentences(text):
        start = max(end, text.find(sentence, end))
        end = start + len(sentence)
        starts += [start] if start else []
    return [text[start:end] for start, end in zip(starts, [*starts[1:], len(text)], strict=True)]


def _cut(text: str, limit: int) -> Iterator[str]:
    """Cuts a single sentence or line that is longer than `limit`, between words if it has any."""
    size = 2 * limit
    while _length(text[: 2 * CHARACTERS_PER_WORD * limit]) > limit:
        end = max((start for start, _ in word_spans(text[:size]) if start), default=size)
        yield text[:end]
        text = text[end:]
    yield text


def _grouped(blocks: Sequence[TextBlock]) -> Iterator[list[TextBlock]]:
    """Joins consecutive blocks up to `PASSAGE_WORDS`. A line that ends with a colon stays with what it introduces."""
    group: list[TextBlock] = []
    words = 0
    for block in blocks:
        length = _length(block.text)
        if group and words + length > PASSAGE_WORDS:
            introduces = group[-1].text.endswith((":", "：")) and _length(group[-1].text) < PASSAGE_WORDS / 2
            carried = [group.pop()] if introduces else []
            yield from filter(None, [group])
            group = carried
            words = sum(_length(each.text) for each in group)
        group.append(block)
        words += length
    yield from filter(None, [group])
