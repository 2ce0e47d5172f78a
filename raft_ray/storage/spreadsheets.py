"""Writes tables as the sheets of an Excel workbook, in which every text stays a text."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from raft_ray.errors import ConfigError
from raft_ray.storage.files import check_writable, replacing, writing

MAX_CELL_CHARACTERS = 32_767
"""Excel's limit, beyond which openpyxl would cut a text in silence."""
MAX_WIDTH = 70
_ESCAPE = re.compile(r"_x(?![Dd][89A-Fa-f])([0-9A-Fa-f]{4})_")
_UNFIT = r"[\x00-\x08\x0b-\x1f\ufffe\uffff]"
_NEEDS_ESCAPE = re.compile(rf"{_UNFIT}|_(?=x[0-9A-Fa-f]{{4}}(?:_|{_UNFIT}))")

Sheet = Sequence[Mapping[str, object]]


def escaped(text: str) -> str:
    r"""Returns a cell's text as a workbook stores it, with Office's escapes for what XML cannot hold.

    Example:
        >>> escaped("\x1b or _x001B_")
        '_x001B_ or _x005F_x001B_'
    """
    return _NEEDS_ESCAPE.sub(lambda found: f"_x{ord(found[0]):04X}_", text)


def unescaped(text: str) -> str:
    """Returns the text that a cell's stored text stands for. This reverses `escaped`."""
    return _ESCAPE.sub(lambda found: chr(int(found[1], 16)), text)


def write_workbook(sheets: Mapping[str, Sheet], out: Path) -> None:
    """Writes a new workbook. A sheet's columns are the keys that any of its rows has. Raises `RaftError`."""
    from openpyxl import Workbook
    from openpyxl.styles import Alignment, Font

    if out.exists():
        raise ConfigError(f"{out}: exists already; name a new file for the export")
    check_writable(out, str(out))
    book = Workbook()
    book.remove(book.worksheets[0])
    wrapped = Alignment(wrap_text=True, vertical="top")
    for title, rows in sheets.items():
        sheet = book.create_sheet(title)
        sheet.freeze_panes = "A2"
        for column, name in enumerate(dict.fromkeys(name for row in rows for name in row), start=1):
            values = [name, *(row.get(name) for row in rows)]
            values = [escaped(value) if isinstance(value, str) else value for value in values]
            longest = max(len(str(value)) for value in values)
            if longest > MAX_CELL_CHARACTERS:
                raise ConfigError(
                    f"{out}: a cell holds {MAX_CELL_CHARACTERS:,} characters, and a text in the column {name} has "
                    f"{longest:,}; read the run's .jsonl files instead"
                )
            for line, value in enumerate(values, start=1):
                is_text = isinstance(value, str)
                cell = sheet.cell(line, column, value)
                cell.alignment = wrapped
                if is_text:  # A text that begins with `=` is no formula, and an edited one becomes no date.
                    cell.data_type, cell.number_format = "s", "@" if len(str(value)) < 256 else "General"
            sheet.cell(1, column).font = Font(bold=True)
            sheet.column_dimensions[sheet.cell(1, column).column_letter].width = min(MAX_WIDTH, longest + 2)
    with writing(out):
        out.parent.mkdir(parents=True, exist_ok=True)
        with replacing(out) as new:
            book.save(new)
