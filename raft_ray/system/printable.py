"""Sanitises untrusted text (rows, file names, model and program output) for terminals and one-line errors."""

import re
from collections.abc import Sequence
from os.path import exists

_HARMFUL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
"""Matches control characters (which start ANSI sequences), line separators, bidi controls and lone surrogates."""


_hidden: dict[str, str] = {}
_MIN_SECRET_LENGTH = 4
SHOWN = 5
"""The number of things that a message lists before it counts the others."""


def hide(value: str, instead: str) -> None:
    """Registers a secret `value` that `printable` replaces with `instead`, unless it is very short or an
    existing path.
    """
    if len(value) >= _MIN_SECRET_LENGTH:
        _hidden[value] = instead


def printable(text: str) -> str:
    """Escapes control and unencodable characters in `text`, keeping newlines, and masks secrets registered by
    `hide`.
    """
    for value in sorted((value for value in _hidden if value in text), key=len, reverse=True):
        if not exists(value):
            text = text.replace(value, _hidden[value])
    return _HARMFUL.sub(lambda match: match.group().encode("unicode_escape").decode(), text)


def one_line(text: str) -> str:
    """Collapses all whitespace in `text` to single spaces, escapes control characters and masks secrets."""
    return printable(" ".join(text.split()))


def plain(text: object) -> str:
    """Returns `text` sanitised by `printable` and with rich's markup escaped, so that brackets print literally."""
    from rich.markup import escape

    # rich also takes a backslash from a bracket that opens no tag, such as LaTeX's, and `escape` adds none there.
    return re.sub(r"\\\[(?![a-z#/@][^[]*?])", r"\\\\[", escape(printable(str(text))))


def some(things: Sequence[object], shown: int = SHOWN) -> str:
    """Lists the first things, and counts the others.

    Example:
        >>> some(["a.csv", "b.csv", "c.csv"], 2)
        'a.csv, b.csv and 1 more'
    """
    more = f" and {len(things) - shown:,} more" if len(things) > shown else ""
    return ", ".join(map(str, things[:shown])) + more
