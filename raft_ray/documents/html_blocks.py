"""Turns HTML into blocks. Lexbor parses it as a browser does. Markdown and Office files are converted to HTML first.

Nothing is fetched or run.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import groupby

from selectolax.lexbor import LexborHTMLParser, LexborNode

from raft_ray.documents.blocks import INDENT, BlockKind, Document, Omission, TextBlock, single_spaced, visible_text
from raft_ray.documents.html_content import hidden_nodes, remove_furniture, take_comments
from raft_ray.documents.marks import GAP, TICKED, UNTICKED, raised
from raft_ray.documents.symbol_fonts import shown_text
from raft_ray.documents.tables import Cell, table_blocks
from raft_ray.matching.normalise import count_words

MAX_COLUMNS = 200
ARTICLE_WORDS = 100
"""A cell with more words, and with paragraphs or tables of its own, is a column of the page."""

_HEADINGS = {f"h{level}": level for level in range(1, 7)}
_CONTAINERS = {"main", "article", "section", "header", "footer", "aside", "div", "p", "blockquote", "figure", "hr"}
_CONTAINERS |= {"figcaption", "caption", "details", "summary", "dl", "dt", "dd", "li", "address", "form", "fieldset"}
_CONTAINERS |= {"legend", "center", "table", "tr", "td", "th"}
_NOTE_LINKS = "sup a[href^='#'], a[href^='#']:has(sup), a[role=doc-noteref][href^='#']"
_ROMAN = ("", "i", "ii", "iii", "iv", "v", "vi", "vii", "viii", "ix")


def read_html(file: str, html: str, *, is_site: bool = False) -> Document:
    """Reads a page. Links give their text, and images nothing. A site's page may have menus, banners and comments.

    Example:
        >>> [block.text for block in read_html("", "<h1>Hours</h1><ol><li>Open <s>not</s> at nine<li>Close").blocks]
        ['Hours', '1. Open at nine\\n2. Close']
    """
    page = LexborHTMLParser(html)
    title = single_spaced(node.text()) if (node := page.css_first("head title")) else ""
    _write_signs(page)
    hidden = hidden_nodes(page)
    page.strip_tags(["script", "style", "svg", "title"])
    comments = TextBlock(BlockKind.paragraph, take_comments(page) if is_site else "", omission=Omission.comments)
    if is_site:
        remove_furniture(page)
    if page.body is None:
        return Document(file, [])
    source_text = page.body.text(separator=" ")
    for node in hidden:
        node.decompose(recursive=False)
    notes = list(_take_notes(page))
    blocks = [block for block in (*_blocks(page.body), *notes, comments) if block.text]
    return Document(file, blocks, title, source_text=source_text)


def _write_signs(page: LexborHTMLParser) -> None:
    """Replaces formulas, symbol fonts, the fields of forms, and icons in a table by the text that they stand for."""
    for node in page.css("font[face], [style*=font-family i]"):
        named = re.search(r"(?i)(?<![\w-])font-family\s*:([^;,]*)", node.attrs.sget("style"))
        font = named[1] if named else node.attrs.sget("face").partition(",")[0]
        if shown_text("a", font) != "a":
            for part in [each for each in node.traverse(include_text=True) if each.is_text_node]:
                part.replace_with(shown_text(part.text(), font))
    for node in page.css("math"):
        tex = node.css_first("annotation[encoding*=tex]")
        text = node.attrs.sget("alttext") or (tex.text() if tex else "")
        is_flat = node.css_first("msup, msub, msubsup, mfrac, msqrt, mroot, mtable, munder, mover, munderover") is None
        node.replace_with(f"${text.strip()}$" if text else node.text() if is_flat else GAP)
    for node in page.css("input:not([role=button], [aria-haspopup], [class*=toggle])"):
        kind = node.attrs.sget("type", "text").lower()
        if kind in ("checkbox", "radio"):
            node.insert_child(f"{TICKED if 'checked' in node.attrs else UNTICKED} ")
        elif kind not in ("hidden", "password", "submit", "button", "reset", "image", "search"):
            node.insert_child(f" {node.attrs.sget('value')} ")
    for node in page.css("option:not([selected])"):
        node.decompose(recursive=False)
    for cell in page.css("td:has(img, svg, i, [aria-label])"):
        if not cell.text(strip=True) and (icon := cell.css_first("[alt], [aria-label], [title], [class*=check]")):
            names = (icon.attrs.sget(key) for key in ("alt", "aria-label", "title"))
            cell.insert_child(next(filter(None, names), "✓" * ("check" in icon.attrs.sget("class"))))


def _take_notes(page: LexborHTMLParser) -> Iterator[TextBlock]:
    """Takes the linked footnotes out of the page, and marks their places. A note that cites a source is dropped."""
    targets = {node.id: node for node in page.css("[id]:is(li, p, div, aside, span, dd):not(:has(h1, h2, h3, h4))")}
    notes: dict[str, LexborNode] = {}
    for link in page.css(_NOTE_LINKS):
        name = link.attrs.sget("href")[1:]
        if name in targets and len(link.text(strip=True)) < 12 and link not in targets[name].css(_NOTE_LINKS):
            notes[name] = targets[name]
            mark = link.parent if link.parent is not None and link.parent.tag == "sup" else link
            mark.insert_before(raised(f"#{targets[name].mem_id}"))
            link.decompose(recursive=False)
    for note in notes.values():
        for back in note.css("a[href^='#'], .label, .mw-cite-backlink"):
            if not re.search(r"[^\W\d]{2}", back.text()) or back.tag != "a":
                back.decompose(recursive=False)
        if note.css_first("cite") is None:
            yield TextBlock(BlockKind.paragraph, f"{raised(f'#{note.mem_id}')} {_text(note)}")
        note.decompose(recursive=False)


def _blocks(*nodes: LexborNode) -> Iterator[TextBlock]:
    """Yields the blocks of nodes. It keeps a stack of its own, since unclosed tags nest without limit."""
    inline: list[str] = []
    stack: list[LexborNode | None] = [None, *reversed(nodes)]
    while stack:
        node = stack.pop()
        tag = node.tag if node is not None else "p"  # None is the end of a container.
        if tag in _CONTAINERS or tag in _HEADINGS or tag in ("ul", "ol", "pre"):
            lines = "\n".join(filter(None, map(single_spaced, "".join(inline).split("\n"))))
            yield from [TextBlock(BlockKind.paragraph, lines.replace(INDENT, " "))] * bool(lines)
            inline = []
        if node is None:
            continue
        if node.is_text_node:
            inline.append(node.text().replace("\n", " "))
        elif tag == "br":
            inline.append("\n")
        elif tag in ("sup", "sub") and node.css_first("sup sup sup, sub sub sub, p, div") is None:
            text = node.text()
            is_index = text[:1].isdigit() and bool(inline) and inline[-1][-1:].isdigit()
            inline.append(raised(text) if tag == "sup" else "_" * is_index + text)
        elif tag in _HEADINGS:
            yield TextBlock(BlockKind.heading, _text(node).rstrip("¶ "), _HEADINGS[tag])
        elif tag in ("ul", "ol"):
            yield TextBlock(BlockKind.items, "\n".join(_items(node)))
        elif tag == "dl" and node.css_first("dt") and node.css_first("dd"):
            yield TextBlock(BlockKind.definitions, "\n".join(_definitions(node)))
        elif tag == "pre":
            for line_break in node.css("br"):
                line_break.replace_with("\n")
            yield TextBlock(BlockKind.code, visible_text(node.text()).strip("\n"))
        elif tag == "table" and _holds_data(node):
            yield from _table(node)
        elif node.is_element_node:
            stack += [None] * (tag in _CONTAINERS)
            stack += reversed(list(node.iter(include_text=True)))


def _text(node: LexborNode) -> str:
    """Returns the text below a node in one line. Inner rows and inner lists stand in parentheses."""
    lines = []
    for block in _blocks(*node.iter(include_text=True)):
        text = re.sub(r"(?m)^.+", r"(\g<0>)", block.text) if block.kind is BlockKind.table else block.text
        lines.append(GAP if block.omission else re.sub(r"(?:\n .*)+", r" (\g<0>)", text).replace("(\n  ", "("))
    return " ".join(" ".join(lines).split())


def _indented(label: str, blocks: Iterable[TextBlock]) -> Iterator[str]:
    """Yields the lines of an item or a definition. Its first paragraph follows the label, and the rest is indented."""
    for block in blocks:
        lines = [GAP] if block.omission else block.text.splitlines()
        if label and lines:
            first = lines.pop(0) if block.kind in (BlockKind.paragraph, BlockKind.heading) else ""
            yield f"{first.removesuffix(first.lstrip())}{label} {first.lstrip()}".rstrip()
            label = ""
        yield from (f"  {line}" for line in lines)


def _definitions(node: LexborNode) -> Iterator[str]:
    """Yields each term, or group of terms, with all of its definitions."""
    children = (each for child in node.iter() for each in (child.iter() if child.tag == "div" else [child]))
    label = ""
    for is_term, group in groupby(children, key=lambda child: child.tag == "dt"):
        if is_term:
            label = ", ".join(_text(term).rstrip(":：¶ ") for term in group) + ":"
        else:
            yield from _indented(label, _blocks(*group))


def _items(node: LexborNode) -> Iterator[str]:
    """Yields the lines of a list. A list that only links to places on its own page is a table of contents."""
    links = "".join(link.text(strip=True) for link in node.css("a[href^='#']"))
    if links and links == node.text(strip=True):
        return
    items = [item for item in node.iter(include_text=True) if item.is_element_node or item.text(strip=True)]
    step = -1 if "reversed" in node.attrs else 1
    number = _number(node, "start", 1 if step > 0 else len(items)) - step
    for item in items:
        number = _number(item, "value", number + step) if item.tag == "li" else number
        label = _label(number, node.attrs.sget("type")) if node.tag == "ol" else "-"
        yield from _indented((item.attrs.sget("data-label") or label) if item.tag == "li" else "", _blocks(item))


def _label(number: int, kind: str) -> str:
    label = str(number)
    if kind in ("a", "A") and 0 < number <= 26:
        label = chr(ord("a") + number - 1)
    elif kind in ("i", "I") and 0 < number < 40:
        label = "x" * (number // 10) + _ROMAN[number % 10]
    return f"{label.upper() if kind.isupper() else label}."


def _number(node: LexborNode, key: str, default: int) -> int:
    value = node.attrs.sget(key).strip()
    return int(value) if value.isdecimal() and len(value) < 9 else default


def _rows(table: LexborNode) -> list[list[LexborNode]]:
    rows = (row for group in table.iter() if group.tag != "caption" for row in group.iter() if row.tag == "tr")
    return [[cell for cell in row.iter() if cell.tag in ("th", "td")] for row in rows]


def _holds_data(table: LexborNode) -> bool:
    """Returns whether a table has rows and columns of data. Other tables lay a page out."""
    rows = _rows(table)
    if table.attrs.sget("role") == "presentation" or max(map(len, rows), default=0) < 2:
        return False
    named = [cell for cell in rows[0] if cell.text(strip=True)]
    if named and all(map(_is_header, named)) and len(rows) > 1:
        return True
    cells = [cell for row in rows for cell in row]
    if any(count_words(cell.text()) > ARTICLE_WORDS and cell.css_first("table, p + p, br + br") for cell in cells):
        return False
    blocks = ":is(h1, h2, h3, h4, h5, h6) + *" if len(rows) > 1 else "table, h1, h2, h3, p + p"
    return not any(cell.css_first(blocks) for cell in cells)


def _table(table: LexborNode) -> Iterator[TextBlock]:
    yield from (TextBlock(BlockKind.paragraph, _text(node)) for node in table.iter() if node.tag == "caption")
    rows = _rows(table)
    grid: list[dict[int, Cell]] = [{} for _ in rows]
    for index, row in enumerate(rows):
        column = 0
        for node in row:
            while column in grid[index]:
                column += 1
            cell = Cell(_text(node), _is_header(node))
            columns = range(column, column + max(1, min(_number(node, "colspan", 1), MAX_COLUMNS - column)))
            for covered in grid[index : index + (_number(node, "rowspan", 1) or len(rows))]:
                covered |= dict.fromkeys(columns, cell)
    yield from table_blocks([[row.get(column, Cell()) for column in range(max(row, default=-1) + 1)] for row in grid])


def _is_header(cell: LexborNode) -> bool:
    """Returns whether a cell is declared a header, or has only bold text."""
    group = cell.parent and cell.parent.parent
    bold = "".join(each.text(strip=True) for each in cell.css("b, strong, h2, h3, h4, h5, h6"))
    is_declared = cell.tag == "th" or "scope" in cell.attrs or (group is not None and group.tag == "thead")
    return is_declared or (bool(bold) and bold == cell.text(strip=True))
