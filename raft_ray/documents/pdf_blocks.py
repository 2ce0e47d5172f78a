"""Reads a PDF as blocks: removes the running lines of its pages, and joins the other lines into paragraphs.

words (`pdf_words`) ── tables (`pdf_tables`) ── regions (`pdf_pages`) ── without running lines ──> blocks
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby, pairwise
from pathlib import Path
from typing import NamedTuple

import regex

from raft_ray.documents.blocks import BlockKind, Document, TextBlock, single_spaced
from raft_ray.documents.marks import CLOSE, GAP, OPEN, raised
from raft_ray.documents.pdf_pages import MAX_FIELD_WORDS, Page, read_pages
from raft_ray.documents.pdf_tables import CellGrid
from raft_ray.documents.pdf_words import TextSpan
from raft_ray.documents.tables import Cell, table_blocks
from raft_ray.matching.normalise import UNSPACED, count_words
from raft_ray.matching.sentences import closing_mark

MAX_HEADING_WORDS = 20
MARGIN = 0.12
"""Running lines stand in this share of the page's height, at its top or bottom."""

_BULLET = regex.compile(r"[•◦▪▫■●○‣⁃·\p{Co}] ?(?=.)|[-–*] ")
_MARKER = regex.compile(
    rf"{_BULLET.pattern}|[☒☐☑✓✔✗✘]|\(?(?:\d{{1,3}}|[a-z]|[ivx]+|[IVX]+)[.)](?: |(?=\p{{Lu}}))|\d+(?:\.\d+)+\.? \p{{Lu}}"
)
_PAGE_NUMBER = regex.compile(r"(?i)[-– ]*(?:page )?(?:\d{1,4}|[ivx]+)(?: ?(?:/|of|-) ?\d+)?[-– ]*")
_PAGE_IN_LINE = regex.compile(r"^\W*\K\d{1,4}\b|\b\d{1,4}(?=\W*$| ?(?:/|\||of|von|sur|de) )|\b\d{1,4}(?=/\d)")
_NOTE_LABEL = regex.compile(r"(\d+|[a-z]|[ivx]+|[*∗†‡]+)[.)]?(?: |$)")
_UNSPACED_END = regex.compile(rf"(?:(?!\p{{Hangul}}){UNSPACED}|[。、，])\Z")
_RAISED = regex.compile(rf"{OPEN}([^{CLOSE}]*){CLOSE}")
_RIGHT_TO_LEFT = regex.compile(r"[\p{Arabic}\p{Hebrew}]")


class _Part(NamedTuple):
    """A table, or the lines of a paragraph with liteparse's kind of their region."""

    page: int
    kind: str
    content: list[TextSpan] | CellGrid


def read_pdf(path: Path) -> Document:
    """Reads a PDF. Raises `UnreadableError` or `TooLargeError`."""
    pages = read_pages(path)
    prose = _Prose([line for page in pages for line in page.lines])
    _remove_running_lines(pages, prose.size)
    blocks: list[TextBlock] = []
    parts = _rejoined(pages, prose)
    for kind, group in groupby((block for part in parts for block in prose.blocks(part)), key=lambda block: block.kind):
        run = list(group)
        blocks += [replace(run[0], text="\n".join(item.text for item in run))] if kind is BlockKind.items else run
    blocks += [TextBlock(BlockKind.code, f"{page.turned} {GAP}", page=page.number) for page in pages if page.turned]
    scanned = [page.number for page in pages if page.is_scan]
    source_text = " ".join([*(block.text for block in blocks), *(page.hidden for page in pages)])
    return Document(str(path), blocks, pages=len(pages), scanned_pages=scanned, source_text=source_text)


def _remove_running_lines(pages: Sequence[Page], body_size: float) -> None:
    """Removes the page numbers, and the lines in the margins that recur with no change but the page's number."""

    def keys(page: Page, line: TextSpan) -> Iterator[tuple[str, int]]:
        if line.size <= 1.1 * body_size and not MARGIN < line.y / page.height < 1 - MARGIN:
            yield line.text, round(line.y / 3)
            for number in _PAGE_IN_LINE.finditer(line.text):
                offset = int(number[0]) - page.number
                yield f"{line.text[: number.start()]}#{offset}{line.text[number.end() :]}", round(line.y / 3)

    uses = Counter(key for page in pages for key in {key for line in page.lines for key in keys(page, line)})
    for page in pages:
        heights = Counter(round(line.y) for line in page.lines)
        alone = {y for y in (min(heights, default=0), max(heights, default=0)) if heights[y] == 1}
        running = set()
        for line in page.lines:
            # A few pages may well end with the same sentence.
            is_sentence = line.size > 0.95 * body_size and closing_mark(line.text) and "©" not in line.text
            least = 6 if is_sentence else 2 if len(pages) <= 5 else 3
            is_number = round(line.y) in alone and _PAGE_NUMBER.fullmatch(line.text)
            if any(is_number or uses[key] >= least for key in keys(page, line)):
                running.add(line)
        for _, parts in page.regions:
            parts[:] = [part for part in parts if isinstance(part, CellGrid) or part not in running]


def _rejoined(pages: Sequence[Page], prose: _Prose) -> list[_Part]:
    """Returns the parts of all pages. A sentence or a table that a region or a page has cut is joined again."""
    found: list[_Part] = []
    for page in pages:
        for index, part in enumerate(_parts(page, prose.size)):
            last = found[-1].content if found else None
            if not isinstance(part.content, CellGrid):
                if (cut := _cut_paragraph(found[-8:], part.kind, part.content[0])) is not None:
                    cut += part.content
                    continue
            elif not index and isinstance(last, CellGrid) and len(last.rows[0]) == len(first := part.content.rows[0]):
                is_repeated = list(map(prose.text, first)) == list(map(prose.text, last.rows[0]))
                if is_repeated or not all(line.is_bold for cell in first for line in cell):
                    last.rows += part.content.rows
                    continue
            found.append(part)
    return found


def _parts(page: Page, body_size: float) -> Iterator[_Part]:
    """Yields the tables and paragraphs of a page. A region is cut where its style changes or a line ends early."""
    cells = (span for _, parts in page.regions for part in parts if isinstance(part, CellGrid) for span in part.spans)
    marks = (mark for span in (*page.lines, *cells) for mark in _RAISED.findall(span.text))
    labels = {label.strip(" ()") for mark in marks for label in mark.split(",")}
    for kind, parts in page.regions:
        for is_table, group in groupby(parts, key=lambda part: isinstance(part, CellGrid)):
            if is_table:
                yield from (_Part(page.number, kind, part) for part in group if isinstance(part, CellGrid))
                continue
            lines = _whole_lines([part for part in group if isinstance(part, TextSpan)])
            left, right = min(line.left for line in lines), max(line.right for line in lines)
            paragraphs: list[list[TextSpan]] = []
            for line in lines:
                label = _NOTE_LABEL.match(line.text)
                if label and label[1] in labels and line.size < 0.95 * body_size and line.y > page.height / 2:
                    line = replace(line, text=f"{raised(label[1])} {line.text[label.end() :]}")
                is_code = kind == "code" and not line.text.startswith(OPEN)
                if not paragraphs or not (is_code or _continues(paragraphs[-1][-1], line, left, right)):
                    paragraphs.append([])
                paragraphs[-1].append(line)
            yield from (_Part(page.number, kind, paragraph) for paragraph in paragraphs)


def _whole_lines(spans: Sequence[TextSpan]) -> list[TextSpan]:
    """Joins the spans of each baseline, unless they belong to two columns of prose."""
    lines: list[TextSpan] = []
    for span in spans:
        last = lines[-1] if lines else None
        is_apart = last and span.left - last.right > 4 * span.size and len(last.text.split()) > 2 * MAX_FIELD_WORDS
        if last is None or abs(span.y - last.y) >= span.size / 2 or (is_apart and not span.text.isdigit()):
            lines.append(span)
        else:
            lines[-1] = replace(last.joined(" ", span), is_bold=span.is_bold)  # A heading's number may be plain.
    return lines


def _begins_block(line: TextSpan) -> bool:
    return line.text.startswith(OPEN) or _MARKER.match(line.text) is not None


def _reads_on(last: TextSpan, line: TextSpan) -> bool:
    """Returns whether `line` begins in lower case after a line that is too long for an entry of a list."""
    return line.text[0].islower() and (last.right - last.left > 7 * last.size or last.text.endswith(("-", ",")))


def _continues(last: TextSpan, line: TextSpan, left: float, right: float) -> bool:
    """Returns whether `line` goes on with the paragraph of `last`, in a region between `left` and `right`."""
    if abs(last.size - line.size) > 0.1 * last.size or not 0 < line.y - last.y < 2.6 * last.size:
        return False
    first_word = (line.right - line.left) * (len(line.text.partition(" ")[0]) + 1) / len(line.text)
    # No column of prose is narrower than 14 font sizes.
    room = last.left - left if _RIGHT_TO_LEFT.search(last.text) else max(right, last.left + 14 * last.size) - last.right
    ends_early = room > min(first_word, 10 * line.size) + 2 * last.size
    if _begins_block(line) and (
        ends_early or not line.text[0].isalnum() or closing_mark(last.text) or _begins_block(last)
    ):
        return False
    if _reads_on(last, line) or (last.is_bold and line.is_bold and line.y - last.y < 1.4 * last.size):
        return True
    are_fields = all(regex.match(r"\p{Lu}[\w ]{1,30}: ", each.text) for each in (last, line))
    is_below_heading = last.is_bold and not line.is_bold and len(last.text) < 60
    return not (ends_early or are_fields or is_below_heading)


def _cut_paragraph(earlier: Sequence[_Part], kind: str, first: TextSpan) -> list[TextSpan] | None:
    """Returns the paragraph whose last sentence `first` goes on with. Footnotes, which are smaller, may lie between."""
    for _, other, lines in reversed(earlier):
        if isinstance(lines, CellGrid) or "code" in (kind, other) or lines[-1].size > first.size + 0.5:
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
        sizes: dict[float, int] = defaultdict(int)
        for line in lines:
            sizes[line.size] += len(line.text)
        self.size = max(sizes, key=sizes.__getitem__, default=1.0)
        self.words = {word for line in lines for word in regex.findall(r"[\w-]+", line.text.lower())}
        broken = [_around_hyphen(one.text, other.text) for one, other in pairwise(lines) if one.text.endswith("-")]
        # A hyphen at the end of a line is either the typesetter's or the author's.
        self.breaks_words = sum((f"{a}{b}" in self.words) - (f"{a}-{b}" in self.words) for a, b in broken) > 0

    def blocks(self, part: _Part) -> Iterator[TextBlock]:
        page, kind, content = part
        if isinstance(content, CellGrid):
            unique = {id(cell): cell for row in content.rows for cell in row}
            cells = {key: Cell(self.text(cell), all(line.is_bold for line in cell)) for key, cell in unique.items()}
            step = -1 if 2 * sum(bool(_RIGHT_TO_LEFT.search(cell.text)) for cell in cells.values()) > len(cells) else 1
            yield from table_blocks([[cells[id(cell)] for cell in row[::step]] for row in content.rows], page)
            return
        text, size = self.text(content), content[0].size
        is_set_off = size > 1.08 * self.size or (size > 0.95 * self.size and all(line.is_bold for line in content))
        is_short = (
            count_words(text) <= MAX_HEADING_WORDS and regex.search(r"[^\PLivx]", text) and not text.startswith("- ")
        )
        if kind == "code" and OPEN not in text:
            yield TextBlock(BlockKind.code, "\n".join(self.text([line]) for line in content), page=page)
        elif is_short and is_set_off and (kind == "heading" or closing_mark(text) != "."):
            yield TextBlock(BlockKind.heading, text, -round(2 * size), page)
        else:
            yield TextBlock(BlockKind.items if _MARKER.match(text) else BlockKind.paragraph, text, page=page)

    def text(self, lines: Sequence[TextSpan]) -> str:
        """Joins the lines of a paragraph. A symbol that has no meaning outside its font becomes a `GAP`."""
        parts: list[str] = []
        for line in lines:
            last = parts[-1] if parts else ""
            if last.endswith("-") and last[-2:-1].isalnum():
                a, b = _around_hyphen(last, line.text)
                is_one_word = f"{a}{b}" in self.words or (self.breaks_words and f"{a}-{b}" not in self.words)
                parts[-1] = last[:-1] if is_one_word and line.text[0].islower() else last
            elif not _UNSPACED_END.search(last[-2:]):
                parts.append(" ")
            bullet = _BULLET.match(line.text)
            parts.append(f"- {line.text[bullet.end() :]}" if bullet and not last else line.text)
        return regex.sub(r"\p{Co}", GAP, single_spaced("".join(parts)))


def _around_hyphen(before: str, after: str) -> tuple[str, str]:
    return regex.split(r"\W", before[-60:-1].lower())[-1], regex.split(r"\W", after[:60].lower())[0]
