"""Writes a spreadsheet cell's value as its number format shows it, in English and with a decimal point.

Excel's short date, whose look depends on the reader's region, is written as YYYY-MM-DD. Fractions and formats with
conditions give the plain number.
"""

import re
from datetime import date, datetime, time, timedelta
from decimal import ROUND_HALF_UP, Decimal, localcontext
from typing import Any

_TOKEN = re.compile(r'"[^"]*"|[\\_*].|\[[^\]]*\]|AM/PM|General|E[+-]0+|([ymdhs])\1*|.', re.IGNORECASE)
_REGIONAL = {"mm-dd-yy": "yyyy-mm-dd", "m/d/yy h:mm": "yyyy-mm-dd h:mm", "General": "yyyy-mm-dd"}
_DATE_CODES = {
    **{"y": "%y", "yy": "%y", "yyy": "%Y", "yyyy": "%Y"},
    **{"m": "%-m", "mm": "%m", "mmm": "%b", "mmmm": "%B"},
    **{"d": "%-d", "dd": "%d", "ddd": "%a", "dddd": "%A"},
    **{"h": "%-H", "hh": "%H", "s": "%-S", "ss": "%S", "am/pm": "%p"},
}
_DIGITS = ("0", "#", "?")


def cell_text(value: Any, number_format: str) -> str:
    """Returns the text that a cell shows.

    Example:
        >>> cell_text(0.125, "0.0%"), cell_text(1234.5, '"$"#,##0.00'), cell_text(date(2026, 3, 1), "d mmm yyyy")
        ('12.5%', '$1,234.50', '1 Mar 2026')
    """
    if isinstance(value, bool):
        return str(value).upper()
    if isinstance(value, date | time | timedelta):
        return _date(value, _sections(_REGIONAL.get(number_format, number_format))[0])
    if not isinstance(value, int | float):
        return str(value)
    sections = _sections(number_format)
    section = 1 if value < 0 and len(sections) > 1 else 2 if value == 0 and len(sections) > 2 else 0
    if re.search(r"\[[<>=]|[?#]/[?#\d]", number_format):
        return f"{value:.15g}"
    return "-" * (value < 0 and section == 0) + _number(Decimal(f"{abs(value):.15g}"), sections[section]).strip()


def _sections(number_format: str) -> list[list[str]]:
    """Splits an Excel number format at its semicolons, and returns the tokens of each section.

    The sections format positive numbers, negative numbers and zero, in that order. Later ones may be missing.
    """
    sections: list[list[str]] = [[]]
    for token in _TOKEN.finditer(number_format):
        if token[0] == ";":
            sections.append([])
        else:
            sections[-1].append(token[0])
    return sections


def _literal(token: str) -> str:
    if token.startswith("[$"):  # A currency with its region, such as [$€-407].
        return token[2:-1].partition("-")[0]
    if token[0] in "[_*":  # A colour, or padding.
        return ""
    return token[1:-1] if token[0] == '"' else token.removeprefix("\\")


def _date(value: date | time | timedelta, tokens: list[str]) -> str:
    moment = datetime(2000, 1, 1) + value if isinstance(value, timedelta) else value
    codes = [token.lower() for token in tokens]
    units = [(at, code.strip("[")[0]) for at, code in enumerate(codes) if code.strip("[]") in _DATE_CODES]
    texts = list(map(_literal, tokens))
    for place, (at, unit) in enumerate(units):
        if codes[at] not in _DATE_CODES:  # A duration's total, such as [h].
            seconds = value.total_seconds() if isinstance(value, timedelta) else 0
            texts[at] = str(int(seconds // {"h": 3600, "m": 60}.get(unit, 1))).zfill(len(codes[at]) - 2)
            continue
        directive = _DATE_CODES[codes[at]]
        after_hours = place > 0 and units[place - 1][1] == "h"
        if after_hours or (place + 1 < len(units) and units[place + 1][1] == "s"):
            directive = directive.replace("m", "M")
        texts[at] = moment.strftime(directive.replace("H", "I") if "am/pm" in codes else directive)
    return "".join(texts)


def _number(value: Decimal, tokens: list[str]) -> str:
    texts = [f"{value:f}" if token.lower() in ("general", "@") else _literal(token) for token in tokens]
    places = [at for at, token in enumerate(tokens) if token in _DIGITS]
    if not places:
        return "".join(texts)
    point = tokens.index(".") if "." in tokens else len(tokens)
    whole, fraction = [at for at in places if at < point], [at for at in places if at > point]
    # A comma between digits groups thousands, and one after them divides by a thousand.
    value = value.scaleb(2 * tokens.count("%") - 3 * tokens[places[-1] :].count(","))
    for at, token in enumerate(tokens):
        if token == ",":
            texts[at] = ""
        elif token[:2].upper() in ("E+", "E-"):
            texts[at] = f"E{value.adjusted():+0{len(token) - 1}d}"
            value = value.scaleb(-value.adjusted())
    with localcontext(rounding=ROUND_HALF_UP):
        before, _, after = f"{value:.{len(fraction)}f}".partition(".")
    before = before.lstrip("0").zfill(tokens[:point].count("0"))
    if before and "," in tokens[places[0] : places[-1]]:
        before = f"{int(before):,}"
    after = after.rstrip("0").ljust(tokens[point:].count("0"), "0")
    for at in fraction:
        texts[at], after = after[:1], after[1:]
    for at in reversed(whole):
        texts[at], before = before[-1:], before[:-1]
    first = min(places[0], point)
    texts[first] = before + texts[first]
    return "".join(texts)
