"""Reads a PDF as blocks: removes the running lines of its pages, and joins the other lines into paragraphs.

words (`pdf_words`) ── tables (`pdf_tables`) ── regions (`pdf_pages`) ── without running lines ──> blocks
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from statistics import median_low

import regex

from raft_ray.documents.blocks import BlockKind, Document, Omission, TextBlock, single_spaced
from raft_ray.documents.marks import CLOSE, GAP, OPEN, raised
from raft_ray.documents.pdf_pages import MARGIN, Page, read_pages
from raft_ray.documents.pdf_words import TextSpan
from raft_ray.documents.tables import Cell, table_blocks
from raft_ray.matching.normalise import UNSPACED, count_words
from raft_ray.matching.sentences import closing_mark

MAX_HEADING_WORDS = 20

_BULLET = regex.compile(r"[•◦▪▫■●○‣⁃·\p{Co}] ?(?=.)|[-–*] ")
_MARKER = regex.compile(
    rf"{_BULLET.pattern}|[☒☐☑✓✔✗✘]|o \p{{Lu}}|"
    rf"\(?(?:\d{{1,3}}|[a-z]|[ivx]+|[IVX]+)[.)](?: |(?=\p{{Lu}}))|\d+(?:\.\d+)+\.? \p{{Lu}}"
)
_PAGE_NUMBER = regex.compile(r"(?i)[-– ]*(?:page )?(?:\d{1,4}|[ivx]+)(?: ?(?:/|of|-) ?\d+)?[-– ]*")
_PAGE_IN_LINE = regex.compile(r"^\W*\K\d{1,4}\b|\b\d{1,4}(?=\W*$| ?(?:/|\||of|von|sur|de) )|\b\d{1,4}(?=/\d)")
_NOTE_LABEL = regex.compile(r"(\d+|[a-z]|[ivx]+|[*∗†‡]+)[.)]?(?: |$)")
_UNSPACED_END = regex.compile(rf"(?:(?!\p{{Hangul}}){UNSPACED}|[。、，])\Z")
_ADDRESS = regex.compile(r"://|\bwww\.|\w@")
_RAISED = regex.compile(rf"{OPEN}([^{CLOSE}]*){CLOSE}")
_RIGHT_TO_LEFT = regex.compile(r"[\p{Arabic}\p{Hebrew}]")


def read_pdf(path: Path) -> Document:
    """Reads a PDF. Raises `UnreadableError` or `TooLargeError`."""
    pages = read_pages(path)
    prose = _Prose([line for page in pages for line in page.lines])
    _remove_running_lines(pages, prose.size)
    blocks: list[TextBlock] = []
    lefts: list[float] = []  # These are the left edges of the current item and of the items above it.
    for number, lines in _paragraphs(pages, prose.size):
        # An item far to the right stands in the page's next column.
        left, size = lines[0].left, lines[0].size
        lefts = [each for each in lefts if each < left - 0.7 * size and left < lefts[-1] + 8 * size]
        blocks += prose.blocks(lines, number, len(lefts))
        lefts = [*lefts, left] if blocks and blocks[-1].kind is BlockKind.items else []
    blocks += [block for page in pages for block in page.omitted]
    source_text = " ".join([*(block.text for block in blocks), *(page.hidden for page in pages)])
    return Document(str(path), blocks, pages=len(pages), source_text=source_text)


def _remove_running_lines(pages: Sequence[Page], body_size: float) -> None:
    """Removes the page numbers, and the lines in the margins that recur with no change but the page's number."""

    def keys(page: Page, line: TextSpan) -> Iterator[tuple[str, int]]:
        if not line.rows and line.size <= 1.1 * body_size and not MARGIN < line.y / page.height < 1 - MARGIN:
            yield line.text, round(line.y / 3)
            for number in _PAGE_IN_LINE.finditer(line.text):
                offset = int(number[0]) - page.number
                yield f"{line.text[: number.start()]}#{offset}{line.text[number.end() :]}", round(line.y / 3)

    uses = Counter(key for page in pages for key in {key for line in page.lines for key in keys(page, line)})
    for page in pages:
        heights = Counter(round(line.y) for line in page.lines)
        alone = {y for y in (min(heights, default=0), max(heights, default=0)) if heights[y] == 1}
        for line in list(page.lines):
            # A few pages may well end with the same sentence.
            is_sentence = line.size > 0.95 * body_size and closing_mark(line.text) and "©" not in line.text
            least = 6 if is_sentence else 2 if len(pages) <= 5 else 3
            is_number = round(line.y) in alone and _PAGE_NUMBER.fullmatch(line.text)
            if any(is_number or uses[key] >= least for key in keys(page, line)):
                page.lines.remove(line)


def _paragraphs(pages: Sequence[Page], body_size: float) -> list[tuple[int, list[TextSpan]]]:
    """Returns the first page and the lines of each paragraph or table, also if a region or a page cuts a sentence."""
    found: list[tuple[int, list[TextSpan]]] = []
    for page in pages:
        marks = (mark for line in page.lines for mark in _RAISED.findall(line.text))
        labels = {label.strip(" ()") for mark in marks for label in mark.split(",")}
        for index, line in enumerate(page.lines):
            label = _NOTE_LABEL.match(line.text)
            if label and label[1] in labels and line.size < 0.95 * body_size and line.y > page.height / 2:
                line = replace(line, text=f"{raised(label[1])} {line.text[label.end() :]}")
            if index and _continues(found[-1][1][-1], line):
                found[-1][1].append(line)
            elif (cut := _cut_paragraph([lines for _, lines in found[-8:]], line)) is not None:
                cut.append(line)
            else:
                found.append((page.number, [line]))
    return found


def _begins_block(line: TextSpan) -> bool:
    return line.text.startswith(OPEN) or _MARKER.match(line.text) is not None


def _reads_on(last: TextSpan, line: TextSpan) -> bool:
    """Returns whether `line` begins in lower case after a line that is too long for an entry of a list."""
    return line.text[0].islower() and (last.right - last.left > 7 * last.size or last.text.endswith(("-", ",")))


def _continues(last: TextSpan, line: TextSpan) -> bool:
    """Returns whether `line` goes on with the paragraph, the code or the columns of the line before it."""
    if last.kind != line.kind or line.kind in ("cell", "code", "table"):
        return last.kind == line.kind != "table" and not line.text.startswith(OPEN)
    left, right = line.region
    is_alike = last.region == line.region and abs(last.size - line.size) <= 0.1 * last.size
    if not is_alike or not 0 < line.y - last.y < 2.6 * last.size:
        return False
    first_word = (line.right - line.left) * (len(line.text.partition(" ")[0]) + 1) / len(line.text)
    # No column of prose is narrower than 14 font sizes.
    room = last.left - left if _RIGHT_TO_LEFT.search(last.text) else max(right, last.left + 14 * last.size) - last.right
    ends_early = room > min(first_word, 10 * line.size) + 2 * last.size
    is_ended = ends_early or closing_mark(last.text) or last.text.endswith(":") or _begins_block(last)
    if _begins_block(line) and (is_ended or not line.text[0].isalnum()):
        return False
    if _reads_on(last, line) or (last.is_bold and line.is_bold and line.y - last.y < 1.4 * last.size):
        return True
    are_fields = all(regex.match(r"\p{Lu}[\w ]{1,30}: ", each.text) for each in (last, line))
    is_below_heading = last.is_bold and not line.is_bold and len(last.text) < 60
    return not (ends_early or are_fields or is_below_heading)


def _cut_paragraph(earlier: Sequence[list[TextSpan]], first: TextSpan) -> list[TextSpan] | None:
    """Returns the paragraph whose last sentence `first` goes on with. Footnotes, which are smaller, may lie between."""
    for lines in reversed(earlier):
        if {"code", "cell", "table"} & {first.kind, lines[0].kind} or lines[-1].size > first.size + 0.5:
            return None
        if (last := lines[-1]).size > first.size - 0.5:
            is_open = not closing_mark(_RAISED.sub("", last.text)) and last.is_bold == first.is_bold
            is_long = last.right - last.left > 15 * last.size and not last.text.endswith(":") and not last.is_bold
            is_next_line = 0 < first.y - last.y < 1.35 * last.size and last.right > first.right - 5 * last.size
            is_next = is_next_line or (first.y < last.y and len(lines) > 1)
            is_cut = _reads_on(last, first) or (is_long and (is_next or regex.match(r"\p{Lo}", first.text)))
            return lines if is_open and is_cut and not _begins_block(first) else None
    return None


class _Prose:
    """Writes lines as text, by what the whole document shows about its font size and its hyphens."""

    def __init__(self, lines: Sequence[TextSpan]) -> None:
        self.size = median_low([line.size for line in lines if not line.rows for _ in line.text[::10]] or [1.0])
        self.words = {word for line in lines for word in regex.findall(r"[\w-]+", line.text.lower())}
        broken = [_around_hyphen(one.text, other.text) for one, other in pairwise(lines) if one.text.endswith("-")]
        # A hyphen at the end of a line is either the typesetter's or the author's.
        self.breaks_words = sum((f"{a}{b}" in self.words) - (f"{a}-{b}" in self.words) for a, b in broken) > 0

    def blocks(self, content: Sequence[TextSpan], page: int, depth: int) -> Iterator[TextBlock]:
        """Yields a paragraph, or a table's blocks. An item of a list is indented by `depth`."""
        if rows := content[0].rows:
            unique = {id(cell): cell for row in rows for cell in row}
            cells = {key: Cell(self.text(cell), all(line.is_bold for line in cell)) for key, cell in unique.items()}
            step = -1 if _RIGHT_TO_LEFT.match(content[0].text) else 1
            yield from table_blocks([[cells[id(cell)] for cell in row[::step]] for row in rows], page)
            return
        text, size, kind = self.text(content), content[0].size, content[0].kind
        is_set_off = size > 1.08 * self.size or (size > 0.95 * self.size and all(line.is_bold for line in content))
        is_short = count_words(text) <= MAX_HEADING_WORDS and regex.match(r"(?!- ).*[^\PLivx]", text)
        if kind == "cell":
            yield TextBlock(BlockKind.table, text, page=page, omission=Omission.unruled_table)
        elif kind == "code" and OPEN not in text:
            left = min(line.left for line in content)  # A letter of a typewriter font is 0.6 font sizes wide.
            lines = (" " * round((line.left - left) / (0.6 * size)) + self.text([line]) for line in content)
            yield TextBlock(BlockKind.code, "\n".join(lines), page=page)
        elif is_short and is_set_off and (kind == "heading" or closing_mark(text) != "."):
            yield TextBlock(BlockKind.heading, text, -round(2 * size), page)
        elif _MARKER.match(text):
            yield TextBlock(BlockKind.items, "  " * depth + text, page=page)
        else:
            yield TextBlock(BlockKind.paragraph, text, page=page)

    def text(self, lines: Sequence[TextSpan]) -> str:
        """Joins the lines of a paragraph. A symbol that has no meaning outside its font becomes a `GAP`."""
        parts: list[str] = []
        for line in lines:
            last = parts[-1] if parts else ""
            if _ADDRESS.search(last.rpartition(" ")[2]) or line.text.startswith(("@", "//")):
                parts.append(_within_address(last, line.text.partition(" ")[0]))
            elif last.endswith("-") and last[-2:-1].isalnum():
                a, b = _around_hyphen(last, line.text)
                is_one_word = f"{a}{b}" in self.words or (self.breaks_words and f"{a}-{b}" not in self.words)
                parts[-1] = last[:-1] if is_one_word and line.text[0].islower() else last
            elif not (_UNSPACED_END.search(last[-2:]) or regex.fullmatch(r"\w[/–—]", last[-2:])):
                parts.append(" ")
            bullet = _BULLET.match(line.text)
            parts.append(f"- {line.text[bullet.end() :]}" if bullet and not last else line.text)
        return regex.sub(r"\p{Co}", GAP, single_spaced("".join(parts)))


def _within_address(before: str, after: str) -> str:
    """Returns what a line's end after a web or mail address stands for: nothing, a space, or a `GAP`."""
    if regex.search(r"(?<!//)\n(?:https?:|www\.|\S+@)|[,;)]\n", seam := f"{before[-4:]}\n{after}"):
        return " "
    if regex.search(r"(?://|[@_=&-]|www\.)\n|\.\n\p{Ll}|\n(?:\S*\w[./_=?#]\w|[./@?#]\S)", seam):
        return ""
    return GAP if before.endswith("/") and not after[0].isupper() else " "


def _around_hyphen(before: str, after: str) -> tuple[str, str]:
    return regex.split(r"\W", before[-60:-1].lower())[-1], regex.split(r"\W", after[:60].lower())[0]
