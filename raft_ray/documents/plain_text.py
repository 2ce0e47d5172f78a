"""Reads a plain text as blocks. Only the lines that were wrapped are joined."""

import re
from collections.abc import Iterator
from itertools import groupby, pairwise

from raft_ray.documents.blocks import BlockKind, TextBlock, single_spaced, visible_text
from raft_ray.documents.tables import Cell, table_blocks
from raft_ray.matching.faq_parts import is_list
from raft_ray.matching.sentences import LIST_ITEM, closing_mark

MIN_WRAPPED_WIDTH = 50
"""The lines of a narrower text are taken to end where their author ended them."""

_COLUMNS = re.compile(r"\t|\S {3,}\S")


def text_blocks(text: str) -> list[TextBlock]:
    """Returns the paragraphs, lists and tables of a plain text. Blank lines separate them, and tabs the cells."""
    blocks: list[TextBlock] = []
    # A spreadsheet's empty row has only tabs or spaces, and ends no table.
    for part in re.split(r"\n\s*\n", re.sub(r"(?m)^([^\t\n]*\t.*\n)[ \t]+\n(?=.*\t)", r"\1", visible_text(text))):
        for is_tabbed, group in groupby(
            part.splitlines(), key=lambda line: re.search(r"[^\t]\t|\t\t", line) is not None
        ):
            lines = list(group)
            is_regular = len(lines) > 1 and len({line.count("\t") for line in lines}) == 1
            if is_tabbed and is_regular and "\t" in lines[0].strip():
                blocks += table_blocks([[Cell(single_spaced(cell)) for cell in line.split("\t")] for line in lines])
            else:
                blocks += _prose("\n".join(lines))
    return [block for block in blocks if block.text]


def _prose(text: str) -> Iterator[TextBlock]:
    item = LIST_ITEM.search(text)
    start = item.start() if item and is_list(text) else len(text)
    lines = [line.strip() for line in text[:start].strip().splitlines()]
    width = max(map(len, lines), default=0)
    has_sentences = any(map(closing_mark, lines))
    parts = lines[:1]
    for line, following in pairwise(lines):
        is_full = width >= MIN_WRAPPED_WIDTH and len(line) + len(following.partition(" ")[0]) > 0.85 * width
        is_row = _COLUMNS.search(line) or re.match(r"[\w ]{1,30}(: | ?=)", following)
        is_wrapped = (is_full or (has_sentences and following[:1].islower())) and not is_row
        parts += [" " if is_wrapped else "\n", following]
    # The spaces of aligned columns show which value is missing.
    kept = (line if _COLUMNS.search(line) else single_spaced(line) for line in "".join(parts).split("\n"))
    yield TextBlock(BlockKind.paragraph, "\n".join(kept))
    yield TextBlock(BlockKind.items, text[start:].rstrip())
