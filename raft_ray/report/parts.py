"""The building blocks of a page: plain values that `report.html.j2` renders."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from markupsafe import Markup

Part = tuple[str, Any]
"""A (kind, content) pair. The kind is `figures`, `table`, `samples`, `folded` (samples that open with a click),
`verdict` or `heading`. Any other kind is the CSS class of a paragraph, in whose text backticks mark code."""
Section = tuple[str, list[Part]]
UNFOLDED = 4
"""The number of examples of a long list that are visible at once."""
"""Heading and parts."""


@dataclass(frozen=True)
class Bar:
    """A horizontal bar between its name and its value."""

    text: str
    css: str
    value: str
    share: float
    """The bar's length as a fraction of the full width."""
    note: str = ""


@dataclass(frozen=True)
class Figure:
    """A figure of the HTML report: a chart or horizontal bars, with a title and a note on how to read it."""

    title: str
    note: str
    chart: Markup | None = None
    legend: Sequence[tuple[str, str]] = ()
    """The (name, CSS class) of each entry."""
    bars: Sequence[Bar] = ()
    css: str = ""
    """The CSS class. A `whole` figure spans the page, and scrolls on narrow screens."""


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
    """The column headings, including the heading of the first column."""
    lines: Sequence[TableRow]
    groups: Sequence[tuple[str, int]] = ()
    """The (heading, number of columns) of each column group, starting at the second column."""


@dataclass(frozen=True)
class Column:
    """One column of a side-by-side example in the report, such as one model's answer to a question."""

    name: str
    css: str
    texts: Sequence[tuple[str | None, Sequence[str]]]
    """The (text, notes below it) pairs. An empty sequence means that the model has no such sample."""
    mark: str = ""
    tone: str = "quiet"


@dataclass(frozen=True)
class Example:
    """A sample question in the report, with its correct answers and the answers to show side by side."""

    prompt: str
    columns: Sequence[Column]
    gold: Sequence[tuple[str, str]] = ()
    """The (label, text) of each reference answer."""
    tags: Sequence[tuple[str, str]] = ()
    """The (text, CSS class) of each tag below the question."""


def drawn(*figures: Figure | None) -> list[Part]:
    """Groups the figures that are not None into a list of one page element, or returns `[]` if all are None."""
    found = [figure for figure in figures if figure]
    return [("figures", found)] if found else []


def folded_examples(examples: list[Example]) -> list[Part]:
    """Returns page elements that show the first examples at once, and the others after a click."""
    parts: list[Part] = [("samples", examples[:UNFOLDED])]
    if others := examples[UNFOLDED:]:
        parts.append(("folded", others))
    return parts


def empty_section(reason: str) -> list[Part]:
    """Returns the placeholder that says why a section is empty."""
    return [("absent", f"Left out: {reason}")]
