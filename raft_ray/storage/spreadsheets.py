"""Writes tables as the sheets of an Excel workbook, in which every text stays a text."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from raft_ray.errors import ConfigError
from raft_ray.storage.files import check_writable, replacing, writing

MAX_CELL_CHARACTERS = 32_767
"""Excel's limit, beyond which openpyxl would cut a text in silence."""
MAX_WIDTH = 70

Sheet = Sequence[Mapping[str, object]]


def write_workbook(sheets: Mapping[str, Sheet], out: Path) -> None:
    """Writes a new workbook. A sheet's columns are the keys that any of its rows has. Raises `RaftError`."""
    from openpyxl import Workbook
    from openpyxl.cell.cell import ILLEGAL_CHARACTERS_RE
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
            longest = max(len(str(value)) for value in values)
            if longest > MAX_CELL_CHARACTERS:
                raise ConfigError(
                    f"{out}: a cell holds {MAX_CELL_CHARACTERS:,} characters, and a text in the column {name} has "
                    f"{longest:,}; read the run's .jsonl files instead"
                )
            for line, value in enumerate(values, start=1):
                is_text = isinstance(value, str)
                cell = sheet.cell(line, column, ILLEGAL_CHARACTERS_RE.sub("", str(value)) if is_text else value)
                cell.alignment = wrapped
                if is_text:  # A text that begins with `=` is no formula, and an edited one becomes no date.
                    cell.data_type, cell.number_format = "s", "@" if len(str(value)) < 256 else "General"
            sheet.cell(1, column).font = Font(bold=True)
            sheet.column_dimensions[sheet.cell(1, column).column_letter].width = min(MAX_WIDTH, longest + 2)
    with writing(out):
        out.parent.mkdir(parents=True, exist_ok=True)
        with replacing(out) as new:
            book.save(new)
