"""Keeps the sense of raised text, footnotes and unreadable pieces, in the same way for every format.

A reader wraps raised text with `raised`, begins a footnote's own paragraph with its raised label, and writes `GAP`
where it cannot tell what a document says. `resolve_marks` turns these signs into plain text.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby, pairwise

import regex

from raft_ray.documents.blocks import BlockKind, Omission, TextBlock

GAP = "\ufffd"
OPEN, CLOSE = "\ufdd0", "\ufdd1"
"""These noncharacters enclose raised text. No document has them."""
TICKED, UNTICKED = "☒", "☐"
MAX_REPEATED_NOTE = 1000
"""A footnote with more characters stands only at the first of its marks."""

_SUPERSCRIPTS = "⁰¹²³⁴⁵⁶⁷⁸⁹"
_AS_DIGITS = str.maketrans(_SUPERSCRIPTS, "0123456789")
_MARK = regex.compile(rf"{OPEN}(?P<label>[^{OPEN}{CLOSE}]*){CLOSE}|(?P<label>[{_SUPERSCRIPTS}]+)")
_SEAM = regex.compile(rf"(?<!{OPEN}#\d+){CLOSE}{OPEN}(?!#)")
"""Matches where a file has cut one raised text into two."""
_LABEL = regex.compile(r"#.+|\d{1,3}|[a-z]|[ivx]+|[*∗†‡§]+")
_AFTER_BASE = regex.compile(r"(?<=(?<![\w.,]|\p{Sc} ?)(?:10|2|\p{Cased})|(?<!\pL)(?:[kcdm]?m|ft|in))")
_AFTER_PRICE = regex.compile(r"(?<=\p{Sc} ?[\d.,]{1,15}|\p{Sc})")
_SUFFIX = regex.compile(r"st|nd|rd|th|er|re|[eè]me|[eoº°ª®™©]|TM")
_SENTENCE_END = regex.compile(
    rf"(?<=(?<!\b\p{{Lu}}\p{{Ll}}?|\.\pL|\b[Nn]o|\bMrs)[.!?][\"”')]?(?:{OPEN}[^{CLOSE}]{{0,80}}{CLOSE})*)"
    r" (?=[^\p{Ll}])|(?<=[。！？])(?!\ufdd0)|\n"
)


def raised(text: str) -> str:
    """Returns `text` marked as raised. The label of a linked footnote begins with "#"."""
    return f"{OPEN}{text.strip()}{CLOSE}{' ' * text[-1:].isspace()}" if text.strip() else text


def resolve_marks(blocks: Sequence[TextBlock]) -> list[TextBlock]:
    """Returns the blocks in plain text. A sentence or a table's row with a `GAP` is omitted, and a list or code whole.

    A footnote follows the sentence of its mark in parentheses.

    Example:
        >>> texts = f"It costs $14{raised('1')} for 10{raised('3')} litres. Ask us.", f"{raised('1')} Cash only."
        >>> [block.text for block in resolve_marks([TextBlock(BlockKind.paragraph, text) for text in texts])]
        ['It costs $14 for 10^3 litres. (Cash only.) Ask us.']
    """
    blocks = [part for block in blocks for part in _single_notes(replace(block, text=_SEAM.sub("", block.text)))]
    links = _link_notes(blocks)
    linked = {note for marks in links.values() for notes in marks.values() for note in notes}
    notes = {note: " ".join(_plain(_MARK.sub("", blocks[note].text, count=1)).split()) for note in linked}
    kept: list[TextBlock] = []
    for index, block in enumerate(blocks):
        if index in notes:
            continue
        units = list(_units(block, links.get(index, {}), notes))
        texts = [text.rstrip() + added + text[len(text.rstrip()) :] for text, added in units]
        if block.kind is BlockKind.heading:  # It stays, or its section would fall under the heading before it.
            text, added = ("".join(parts).strip() for parts in zip(*units, strict=True))
            kept.append(replace(block, text=text.replace(GAP, "…")))
            block, texts = replace(block, kind=BlockKind.paragraph), [added, text * (GAP in text)]
        if block.omission or block.kind not in (BlockKind.paragraph, BlockKind.table):
            texts = ["".join(texts)]
        if block.kind is BlockKind.table:  # The clear rows stay together, below the words that introduce them.
            texts = sorted((text.rstrip() + "\n" for text in texts), key=lambda text: GAP in text)
        for is_unclear, group in groupby(texts, key=lambda text: GAP in text):
            omission = block.omission or (Omission.unclear if is_unclear else None)
            kept.append(replace(block, text="".join(group).rstrip(), omission=omission))
    return [block for block in kept if block.text or block.omission]


def _single_notes(block: TextBlock) -> list[TextBlock]:
    """Cuts a paragraph that holds several footnotes into one for each."""
    if block.kind is not BlockKind.paragraph or block.omission:
        return [block]
    is_note = _MARK.match(block.text) and not block.text.startswith(f"{OPEN}#")
    separator = r"\s" if is_note else r"\n"
    parts = regex.split(rf"{separator}(?=[{OPEN}{_SUPERSCRIPTS}])", block.text)
    return [replace(block, text=part) for part in parts]


def _units(block: TextBlock, links: dict[int, list[int]], notes: dict[int, str]) -> Iterator[tuple[str, str]]:
    """Yields each sentence or line of a block in plain text, with the text of its footnotes."""
    separator = r"\n" if block.kind in (BlockKind.table, BlockKind.code) else _SENTENCE_END
    ends = [end.end() for end in regex.finditer(separator, block.text)]
    for start, end in pairwise([0, *ends, len(block.text)]):
        marks = [mark for mark in _MARK.finditer(block.text, start, end) if mark.start() in links]
        edges = [start, *(edge for mark in marks for edge in mark.span()), end]
        text = "".join(block.text[first:last] for first, last in zip(edges[::2], edges[1::2], strict=True))
        own = dict.fromkeys(note for mark in marks for note in links[mark.start()])
        yield _plain(text), "".join(f" ({notes[note]})" for note in own if notes[note])
        notes |= {note: "" for note in own if len(notes[note]) > MAX_REPEATED_NOTE}


def _link_notes(blocks: Sequence[TextBlock]) -> dict[int, dict[int, list[int]]]:
    """Returns the indices of the footnotes of each mark, by the index of the mark's block and by its offset there.

    A mark refers to the next note with its label. A mark that could be an exponent does so only if no other mark does.
    """
    following: dict[str, int] = {}
    found: list[tuple[int, int, list[int], bool]] = []
    for index, block in reversed(list(enumerate(blocks))):
        for mark in _MARK.finditer(block.text) if block.kind is not BlockKind.code else ():
            labels = [label.strip(" []()") for label in mark["label"].translate(_AS_DIGITS).split(",")]
            if mark.start() == 0 and block.kind is BlockKind.paragraph and _LABEL.fullmatch(labels[0]):
                following[labels[0]] = index
            elif all(following.get(label, index) != index for label in labels):
                is_power = labels[0] != "1" and labels[0].isalnum() and _AFTER_BASE.match(block.text, mark.start())
                found.append((index, mark.start(), [following[label] for label in labels], bool(is_power)))
    taken = {note for _, _, notes, is_power in found if not is_power for note in notes}
    links: dict[int, dict[int, list[int]]] = {}
    for index, offset, notes, is_power in found:
        if not is_power or taken.isdisjoint(notes):
            links.setdefault(index, {})[offset] = notes
    return links


def _plain(text: str) -> str:
    """Writes an exponent with a caret, and drops a reference whose note is not in the document."""

    def written(mark: regex.Match[str]) -> str:
        label, before = mark["label"], text[max(0, mark.start() - 1) : mark.start()]
        if mark[0] == label or _SUFFIX.fullmatch(label):
            return label
        if label.startswith("#") or not label.strip(",; ") or (label.startswith("[") and before):
            return ""
        if not before.strip() or regex.match(r"[/⁄]_?\d", text, pos=mark.end()):  # It is a label or a numerator.
            return f" {label}" if before.strip() else label + " " * text[mark.end() : mark.end() + 1].isalpha()
        is_reference = before in '.,;:!?"”’' or (len(label) == 1 and _AFTER_PRICE.match(text, mark.start()))
        if is_reference and regex.fullmatch(r"[\d,–\-*∗†‡ ]+|[a-z]", label):
            return ""
        return f"^{label}" if regex.fullmatch(r"[-−+]?[\w*∗†‡]*[-−+]?", label) else f"^({label})"

    return _MARK.sub(written, text).replace(OPEN, "").replace(CLOSE, "")
