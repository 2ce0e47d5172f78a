"""What pages are made of: values without markup, which `report.html.j2` draws."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from markupsafe import Markup

Part = tuple[str, Any]
"""Its kind, and what it shows: `figures`, `table`, `samples`, `verdict` or `heading`; or the class of a paragraph and
its text, in which backticks mark code."""
Section = tuple[str, list[Part]]
"""Heading and parts."""


@dataclass(frozen=True)
class Bar:
    """A horizontal bar between its name and its value."""

    text: str
    css: str
    value: str
    share: float
    """Of the full width."""
    note: str = ""


@dataclass(frozen=True)
class Figure:
    """A chart or bars, with how to read them."""

    title: str
    note: str
    chart: Markup | None = None
    legend: Sequence[tuple[str, str]] = ()
    """(name, class)"""
    bars: Sequence[Bar] = ()
    css: str = ""
    """`whole`: as wide as the page, and scrolls where that is narrow."""


@dataclass(frozen=True)
class TableRow:
    """A line of a table. A cell is a text, or one with notes below it."""

    name: str
    css: str
    cells: Sequence[str | Sequence[str]]
    note: str = ""
    main: bool = False


@dataclass(frozen=True)
class Table:
    """A table of a report, whose first column names its rows."""

    columns: Sequence[str]
    """The names' included."""
    lines: Sequence[TableRow]
    groups: Sequence[tuple[str, int]] = ()
    """Headings over so many columns each, from the second on."""


@dataclass(frozen=True)
class Column:
    """One of several texts beside each other."""

    name: str
    css: str
    texts: Sequence[tuple[str | None, Sequence[str]]]
    """Each with notes below it; none at all says that there is no such sample."""
    mark: str = ""
    tone: str = "quiet"


@dataclass(frozen=True)
class Example:
    """A question, and what was answered."""

    prompt: str
    columns: Sequence[Column]
    gold: Sequence[tuple[str, str]] = ()
    """(name, text)"""
    tags: Sequence[tuple[str, str]] = ()
    """(text, class)"""


def drawn(*figures: Figure | None) -> list[Part]:
    """A part of the figures that are there; nothing without any."""
    found = [figure for figure in figures if figure]
    return [("figures", found)] if found else []


def empty_section(reason: str) -> list[Part]:
    """What a section says in which there is nothing to show."""
    return [("absent", f"Left out: {reason}")]
