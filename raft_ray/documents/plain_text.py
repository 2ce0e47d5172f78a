"""Reads a plain text as blocks. Only the lines that were wrapped are joined."""

import re
from collections.abc import Iterator
from itertools import pairwise
from textwrap import dedent

from raft_ray.documents.blocks import COLONS, BlockKind, Omission, TextBlock, single_spaced, visible_text
from raft_ray.matching.faq_parts import is_list
from raft_ray.matching.sentences import LIST_ITEM, closing_mark

MIN_WRAPPED_WIDTH = 50
"""The lines of a narrower text are taken to end where their author ended them."""

_COLUMNS = re.compile(r"(?<=[^\s:])(?: *\t|(?<![.!?]) {2}| {3})\s*\S")


def text_blocks(text: str) -> list[TextBlock]:
    """Returns the paragraphs and lists of a plain text. Lines in columns are omitted, since nothing marks a header."""
    blocks: list[TextBlock] = []
    # A spreadsheet's empty row has only tabs or spaces, and ends no table.
    for part in re.split(r"\n\s*\n", re.sub(r"(?m)^([^\t\n]*\t.*\n)[ \t]+\n(?=.*\t)", r"\1", visible_text(text))):
        lines = part.splitlines()
        rows = [index for index, line in enumerate(lines) if _is_row(line)]
        if len(rows) < 2 or 3 * len(rows) < rows[-1] - rows[0]:
            blocks += _prose(part)
            continue
        # The lines below the last row may be the rest of its cells.
        end = next((at for at in range(rows[-1] + 1, len(lines)) if closing_mark(lines[at])), len(lines))
        table = TextBlock(BlockKind.table, "\n".join(lines[rows[0] : end]), omission=Omission.unruled_table)
        blocks += [*_prose("\n".join(lines[: rows[0]])), table, *_prose("\n".join(lines[end:]))]
    return [block for block in blocks if block.text]


def _is_row(line: str) -> bool:
    text = item["text"] if (item := LIST_ITEM.match(line)) else line
    # Justified text has two spaces here and there.
    return any(len(gap[0]) > 3 or "\t" in gap[0] or len(text) < MIN_WRAPPED_WIDTH for gap in _COLUMNS.finditer(text))


def _prose(text: str) -> Iterator[TextBlock]:
    item = LIST_ITEM.search(text)
    start = item.start() if item and is_list(text) else len(text)
    lines = [line.rstrip() for line in dedent(text[:start]).splitlines() if line.strip()]
    width = max(map(len, lines), default=0)
    has_sentences = any(map(closing_mark, lines))
    parts = lines[:1]
    for line, following in pairwise(lines):
        words = single_spaced(following)
        is_full = width >= MIN_WRAPPED_WIDTH and len(line) + len(words.partition(" ")[0]) > 0.85 * width
        is_field = line.endswith(COLONS) or re.match(r"[\w ]{1,30}(: | ?=)", words)
        is_wrapped = (is_full or (has_sentences and words[:1].islower())) and not is_field
        parts += [f" {words}" if is_wrapped else f"\n{following}"]
    yield TextBlock(BlockKind.paragraph, re.sub(r"(?<=\S)[^\S\n]+", " ", "".join(parts)).lstrip())
    yield TextBlock(BlockKind.items, "\n".join(map(str.rstrip, text[start:].rstrip().splitlines())))
