"""Cuts a section into the answers that are taught. An answer has the document's own words in the document's order.

Prose is cut into sentences, and a table into rows. Everything else stays whole, below its heading and the words that
introduce it: an item of a list, such as "Lunch", can mean the opposite without them.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from textwrap import wrap
from typing import NamedTuple

import regex

from raft_ray.documents.blocks import COLONS, WHOLE_WORDS, BlockKind, TextBlock, text_length
from raft_ray.matching.sentences import LIST_ITEM, closing_mark, split_sentences

PASSAGE_WORDS = 200
"""A longer paragraph is cut between sentences, and shorter excerpts are joined up to this length."""
LABEL_WORDS = 40
"""A paragraph without a closing mark is a label or an item up to this length, and prose beyond it."""

_NO_START = regex.compile(
    r"[(\d]|(?<=(?:(?<![\w°])(?:\p{Lu}[b-df-hj-np-tv-xz]{0,3}|Mm?es?|Mlles?|[Pp]rof|mevr)|^\d+)\. )"
)
"""Matches where sentencex may wrongly begin a sentence: at a parenthesis or a digit, or after a title or number."""


class DocumentAnswer(NamedTuple):
    """A text that questions are aimed at, and the heading below which it is taught if it is no sentence or row."""

    text: str
    heading: str = ""

    @property
    def taught(self) -> str:
        return f"{self.heading}\n{self.text}" if self.heading else self.text


type Excerpt = tuple[int | None, str, list[DocumentAnswer]]
"""The page, the text and the answers of a part of a section that stays in one passage."""


def excerpts(section: Sequence[TextBlock], heading: str) -> Iterator[Excerpt]:
    """Yields the excerpts of a section. The words that introduce an omitted block are left out with it."""
    held: list[TextBlock] = []  # These paragraphs introduce the next block, or form a list without bullets.
    for block, is_lead_in in _lines_and_lead_ins([*section, TextBlock(BlockKind.heading, "")]):
        is_prose = block.kind in (BlockKind.paragraph, BlockKind.heading)
        is_held = block.kind is BlockKind.paragraph and not block.omission and _is_held(block, held, is_lead_in)
        last = held[-1].text if held else "."
        if is_held and (text_length(_joined([*held, block])) <= PASSAGE_WORDS or last.endswith(COLONS)):
            held.append(block)
            continue
        count = len(held) if text_length(_joined(held)) <= LABEL_WORDS else 1
        if block.omission or is_prose:
            count = last.endswith(COLONS) or (block.kind is BlockKind.table and not closing_mark(last))
        if text := _joined(held[: len(held) - count]):
            yield held[0].page, text, [DocumentAnswer(text, heading)]
        lead, held = _joined(held[len(held) - count :]), [block] * is_held
        if block.text and not (block.omission or is_held):
            yield from _prose(block) if is_prose else _structure(block, lead, heading)


def _lines_and_lead_ins(section: Sequence[TextBlock]) -> Iterator[tuple[TextBlock, bool]]:
    """Cuts paragraphs into lines, and before a last sentence that introduces the next block. Tells which ones do."""
    blocks: list[TextBlock] = []
    for block in section:
        is_cut = block.kind is BlockKind.paragraph and not block.omission
        blocks += [replace(block, text=line) for line in block.text.split("\n") if line.strip()] if is_cut else [block]
    for block, following in pairwise([*blocks, blocks[-1]]):
        is_lead_in = block.text.endswith(COLONS) or (following.kind in ("items", "code") and not following.omission)
        if is_lead_in and block.kind is BlockKind.paragraph and not block.omission:
            *earlier, last = _sentences(block.text)
            yield from [(replace(block, text="".join(earlier).rstrip()), False)] * bool(earlier)
            block = replace(block, text=last)
        yield block, is_lead_in


def _is_held(block: TextBlock, held: Sequence[TextBlock], is_lead_in: bool) -> bool:
    """Returns whether a paragraph needs its neighbours. A colon governs all single sentences that follow it."""
    length, colons = text_length(block.text), [each.text.endswith(COLONS) for each in held]
    is_single = any(colons) and len(_sentences(block.text)) == 1
    is_governed = bool(held) and (colons[-1] or bool(regex.match(r"[\s\p{Ll}]", block.text)) or is_single)
    is_label = (length <= LABEL_WORDS and not closing_mark(block.text)) or bool(LIST_ITEM.match(block.text))
    return length <= PASSAGE_WORDS and (is_lead_in or is_label or is_governed)


def _joined(blocks: Sequence[TextBlock]) -> str:
    return "\n".join(block.text for block in blocks)


def _structure(block: TextBlock, lead: str, heading: str) -> Iterator[Excerpt]:
    """Yields a list or code as one answer, and a table or a glossary with an answer for each row or term."""
    lead += "\n" * bool(lead)
    has_entries = block.kind in (BlockKind.table, BlockKind.definitions)
    entries = regex.split(r"\n(?=\S)", block.text) if has_entries else [block.text]
    for texts in packed([part for entry in entries for part in _outline_parts(entry)]):
        answers = [DocumentAnswer(lead + text, "" if block.kind is BlockKind.table else heading) for text in texts]
        yield block.page, lead + "\n".join(texts), answers


def _outline_parts(text: str) -> Iterator[str]:
    """Cuts a list above `WHOLE_WORDS` between its lines. Each part repeats the items under which it stands."""
    is_long = text_length(text) > WHOLE_WORDS
    parents: dict[int, str] = {}
    part: list[str] = []
    words = 0
    for line in text.split("\n"):
        indent = len(line) - len(line.lstrip())
        parents = {depth: parent for depth, parent in parents.items() if depth < indent}
        if is_long and words and words + text_length(line) > (WHOLE_WORDS if parents else PASSAGE_WORDS):
            yield "\n".join([*part, "…"])
            part, words = [*parents.values(), "…"], 0
        part.append(line)
        words += text_length(line)
        parents[indent] = line
    yield "\n".join(part)


def _prose(block: TextBlock) -> Iterator[Excerpt]:
    """Yields the sentences of a paragraph. A text that has no sentence's end for long is cut between words."""
    parts: list[str] = []
    for text in _sentences(block.text):
        parts += wrap(text, 2 * WHOLE_WORDS, drop_whitespace=False) if text_length(text) > WHOLE_WORDS else [text]
    for texts in packed(parts):
        yield block.page, "".join(texts).strip(), [DocumentAnswer(text.strip()) for text in texts]


def packed(texts: Sequence[str]) -> Iterator[list[str]]:
    """Yields consecutive texts in groups of up to `PASSAGE_WORDS` words. A longer text stands alone."""
    group: list[str] = []
    words = 0
    for text in texts:
        if group and words + text_length(text) > PASSAGE_WORDS:
            yield group
            group, words = [], 0
        group.append(text)
        words += text_length(text)
    yield from filter(None, [group])


def _sentences(text: str) -> list[str]:
    """Cuts `text` where its sentences begin, without losing a character."""
    starts = [0]
    end = 0
    for index, sentence in enumerate(split_sentences(text)):
        start = max(end, text.find(sentence, end))
        end = start + len(sentence)
        if index and not _NO_START.match(text, start):
            starts.append(start)
    return [text[start:end] for start, end in pairwise([*starts, len(text)])]
