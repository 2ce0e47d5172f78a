"""Decides which parts of a document are left out, and tells the user where they stand and what to do."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby

from raft_ray.documents.blocks import COLONS, WHOLE_WORDS, BlockKind, Document, Omission, TextBlock, text_length
from raft_ray.documents.marks import GAP, resolve_marks
from raft_ray.system.printable import SHOWN, some

LOST_SHARE = 0.05
MIN_LOST_WORDS = 10
"""A loss is named if at least this share and this number of a file's words stand nowhere in its blocks."""

_LEADER = re.compile(r"(?m)(?: ?[.·…]){5}\s*\W?(?:\d[\d.,]*|[ivx]+)\b")


def finished(document: Document) -> Document:
    """Returns a reader's document in plain text, with a notice for each kind of block that is left out.

    It also omits lines with rows of dots, what is too long for an answer, and what an omitted sentence introduces.
    """
    joined: list[TextBlock] = []
    for kind, group in groupby(document.blocks, key=lambda block: block.kind):  # A list may come in several blocks.
        own = list(group)
        joined += [replace(own[0], text="\n".join(block.text for block in own))] if kind in ("items", "code") else own
    marked: list[TextBlock] = []
    for block in resolve_marks(joined):
        is_structure = not block.omission and block.kind not in (BlockKind.paragraph, BlockKind.heading)
        uncut = [block.text] if block.kind is BlockKind.code else block.text.split("\n")
        if block.kind is not BlockKind.code and _LEADER.search(block.text):
            block = replace(block, kind=BlockKind.table, omission=Omission.unruled_table)
        elif is_structure and max(map(text_length, uncut)) > WHOLE_WORDS:
            block = replace(block, omission=Omission.too_long)
        elif is_structure and marked and marked[-1].omission and marked[-1].text.endswith(COLONS):
            block = replace(block, omission=marked[-1].omission)
        marked.append(block)
    return replace(document, blocks=marked, notices=[*_omission_notices(marked), *_loss_notices(document)])


def _omission_notices(blocks: Sequence[TextBlock]) -> Iterator[str]:
    """Yields a line for each cause, with the pages or headings of the omitted blocks and the words of the first."""
    omitted: dict[Omission, list[tuple[TextBlock, str]]] = defaultdict(list)
    heading = ""
    for block in blocks:
        if block.omission:
            omitted[block.omission].append((block, "" if block.omission is Omission.comments else heading))
        elif block.kind is BlockKind.heading:
            heading = block.text
    for omission, found in omitted.items():
        pages = sorted({block.page for block, _ in found if block.page})
        headings = list(dict.fromkeys(f'"{heading}"' for _, heading in found if heading))
        where = f" (pages: {some(pages, 4 * SHOWN)})" if pages else f" (under {some(headings)})" if headings else ""
        sample = " ".join(found[0][0].text.replace(GAP, "…").split())[:60]
        what, _, advice = omission.partition("; ")
        yield f"{what} are left out{where}" + f', such as "{sample}"' * bool(sample) + f"; {advice}"


def _loss_notices(document: Document) -> Iterator[str]:
    """Compares the words of the source with the words of the blocks."""
    kept = " ".join([document.title, *(block.text for block in document.blocks)])
    known = set(re.findall(r"[^\W\d_]+", kept))
    words = re.findall(r"[^\W\d_]{3,}", document.source_text)
    lost = [word for word in words if word not in known]
    if len(lost) >= max(MIN_LOST_WORDS, LOST_SHARE * len(words)):
        sample = " ".join(lost[:8])[:80]
        yield f'at least {len(lost):,} of its {len(words):,} words are hidden, struck or unread, such as "{sample}"'
