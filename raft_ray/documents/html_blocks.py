"""Reads HTML as blocks. Markdown and Word files are converted to HTML first. Nothing is fetched or run."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from typing import Any

from bs4 import BeautifulSoup, NavigableString, Tag

from raft_ray.documents.blocks import BlockKind, TextBlock, single_spaced, table_line, visible_text

_UNSHOWN = ("head", "script", "style", "template", "noscript", "nav", "svg", "iframe", "object")
_HEADINGS = {f"h{level}": level for level in range(1, 7)}
_LISTS = ("ul", "ol")
_CONTAINERS = frozenset(
    (
        *("html", "body", "main", "article", "section", "header", "footer", "aside", "div", "p", "blockquote"),
        *("figure", "figcaption", "caption", "details", "summary", "dl", "dt", "dd", "li", "address", "form"),
        *("center", "hr", "thead", "tbody", "tfoot", "tr", "td", "th"),
    )
)
_BLOCKS = _CONTAINERS | {*_HEADINGS, *_LISTS, "table", "pre"}


def read_html(html: str | bytes) -> tuple[list[TextBlock], str]:
    """Returns the blocks of a page and its `<title>`. Links give their text, and images nothing.

    Example:
        >>> [block.text for block in read_html("<h1>Hours</h1><ol><li>Open <b>at</b> nine<li>Close</ol>")[0]]
        ['Hours', '1. Open at nine\\n2. Close']
    """
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # The library warns of a short page that looks like a file name.
        page = BeautifulSoup(html, "lxml")
    title = single_spaced(page.title.get_text()) if page.title else ""
    for tag in page.find_all(_UNSHOWN):
        tag.extract()
    return [block for block in _blocks(page) if block.text], title


def _blocks(parent: Tag) -> Iterator[TextBlock]:
    inline: list[str] = []
    for child in parent.children:
        if not (isinstance(child, Tag) and (child.name in _BLOCKS or child.find(_BLOCKS))):
            inline.append(_text(child))
            continue
        yield TextBlock(BlockKind.paragraph, single_spaced("".join(inline)))
        inline = []
        if child.name in _HEADINGS:
            yield TextBlock(BlockKind.heading, single_spaced(_text(child)).rstrip("¶ "), _HEADINGS[child.name])
        elif child.name in _LISTS:
            yield TextBlock(BlockKind.items, "\n".join(_items(child)))
        elif child.name == "pre":
            yield TextBlock(BlockKind.code, visible_text(child.get_text()).strip("\n"))
        elif child.name == "table" and not child.find(("table", *_HEADINGS)):  # Others lay a page out.
            yield from _table(child)
        else:
            yield from _blocks(child)
    yield TextBlock(BlockKind.paragraph, single_spaced("".join(inline)))


def _text(node: Any) -> str:
    """Returns the shown text of a node, with spaces around its blocks and line breaks."""
    if not isinstance(node, Tag):
        return str(node) if type(node) is NavigableString else ""  # Comments are strings too.
    text = "".join(map(_text, node.children))
    return f" {text} " if node.name in _BLOCKS or node.name == "br" else text


def _items(tag: Tag, depth: int = 0) -> Iterator[str]:
    start = str(tag.get("start", ""))
    number = int(start) if start.isdecimal() and len(start) < 9 else 1
    for item in tag.children:
        if isinstance(item, Tag) and item.name in _LISTS:
            yield from _items(item, depth + 1)
            continue
        nested = [each.extract() for each in item.find_all(_LISTS, recursive=False)] if isinstance(item, Tag) else []
        if text := single_spaced(_text(item)):
            yield f"{'  ' * depth}{f'{number}.' if tag.name == 'ol' else '-'} {text}"
            number += 1
        for each in nested:
            yield from _items(each, depth + 1)


def _table(tag: Tag) -> Iterator[TextBlock]:
    for caption in tag.find_all("caption"):
        yield TextBlock(BlockKind.paragraph, single_spaced(_text(caption)))
    rows = ([single_spaced(_text(cell)) for cell in row.find_all(("th", "td"))] for row in tag.find_all("tr"))
    yield TextBlock(BlockKind.table, "\n".join(table_line(cells) for cells in rows if any(cells)))
