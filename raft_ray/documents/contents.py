"""Removes a printed table of contents, whose page numbers would be trained as facts."""

import re
from collections.abc import Sequence
from dataclasses import replace

from raft_ray.documents.blocks import BlockKind, TextBlock

_TITLE = re.compile(
    r"(?i)(table of )?contents|list of (figures|tables)|inhalt(sverzeichnis)?|sommaire|table des matières|[ií]ndice"
    r"|contenido|sumário|inhoud(sopgave)?|содержание|оглавление|目\s*[次录錄]"
)
_LEADER = re.compile(r"(?: ?[.·…]){4,}+ ?")
_PAGE = re.compile(r"[\s|](?:\d{1,4}|[ivx]{1,5})[ |]*\Z")


def without_contents(blocks: Sequence[TextBlock]) -> list[TextBlock]:
    """Returns the blocks without the entries and the title of a table of contents.

    An entry ends with a number and has two of three signs: it stands below a title such as "Contents", it has a row of
    dots, and it repeats a heading. A price list may have one of them.
    """
    headings = {_letters(block.text) for block in blocks if block.kind is BlockKind.heading}
    kept: list[TextBlock] = []
    is_below_title = False
    for block in blocks:
        lines = block.text.split("\n")
        entries = (
            [_is_entry(line, is_below_title, headings) for line in lines] if block.kind is not BlockKind.code else []
        )
        if 2 * sum(entries) >= len(lines):
            if kept and _TITLE.fullmatch(kept[-1].text):
                kept.pop()
            continue
        if block.kind is BlockKind.heading and kept and kept[-1].kind is block.kind and _TITLE.fullmatch(kept[-1].text):
            kept.pop()
        is_below_title = bool(_TITLE.fullmatch(block.text)) or (is_below_title and block.kind is not BlockKind.heading)
        kept.append(
            block
            if block.kind is BlockKind.code or not block.page
            else replace(block, text=_LEADER.sub(" … ", block.text))
        )
    return kept


def _is_entry(line: str, is_below_title: bool, headings: set[str]) -> bool:
    line, leaders = _LEADER.subn(" ", line)
    page = _PAGE.search(line, max(0, len(line) - 20))
    return page is not None and is_below_title + bool(leaders) + (_letters(line[: page.start()]) in headings) >= 2


def _letters(text: str) -> str:
    return "".join(filter(str.isalpha, text)).casefold()
