"""Reads one sheet of an Excel workbook as records, each cell as the text that it shows."""

import warnings
import zipfile
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager
from itertools import chain, islice
from pathlib import Path
from typing import Any

from raft_ray.compat.notices import warn_once
from raft_ray.data.files.cell_formats import cell_text
from raft_ray.data.files.headers import header_row
from raft_ray.data.files.readers import Records, SourceOffset, check_distinct_columns, ending
from raft_ray.errors import DataError, first_line
from raft_ray.storage.json_files import Unusable
from raft_ray.storage.spreadsheets import unescaped

MAX_BYTES = 200 * 10**6
"""The size limit of a workbook once it is unpacked. Its texts are all in memory at once."""
MAX_ROWS = 2**20
"""The maximum number of rows in a sheet, which is Excel's own limit."""
MAX_COLUMNS = 256
"""Columns further right are not read."""
_TITLE_ROWS = 20
"""The header is looked for among this many rows that are not empty."""

TABLE_SHEET = "table"
HELP_SHEET = "raft-ray help"
_EXAMPLE_MARKS = {HELP_SHEET, "rewrites", "neighbours", "rehearsal"}
"""A workbook of a run's examples (`raft_ray.review`) has one of these sheets beside the table."""

SheetRow = tuple[int, dict[int, Any]]
"""A row's number, and its filled cells by column."""


def is_workbook(path: Path) -> bool:
    """Returns whether the file's ending is that of a workbook which can be read."""
    return ending(path) in (".xlsx", ".xlsm")


def example_sheets(path: Path) -> list[str]:
    """Returns the sheets in lower case if `path` is a workbook of a run's examples, and otherwise none."""
    if not (is_workbook(path) and path.is_file()):
        return []
    with _opened(path, "data.train") as book:
        return _example_titles(book)


def _example_titles(book: Any) -> list[str]:
    titles = [title.strip().lower() for title in book.sheetnames]
    return titles if TABLE_SHEET in titles and _EXAMPLE_MARKS.intersection(titles) else []


def read_workbook(
    path: Path, sheet: str | None, known: Collection[str], where: str, common: Collection[str] = ()
) -> Records:
    """Yields the records of a sheet. Raises `DataError`, beginning with `where`.

    Args:
        sheet: its name. By default, the first visible sheet with known columns is read.
        known: column names in lower case, by which the header is told from a title above it.
        common: further column names, which are everyday words and may also be the text of a cell.
    """
    with _opened(path, where) as book:
        name = TABLE_SHEET if sheet is None and _example_titles(book) else sheet
        yield from _records(_chosen_sheet(book, path, name, known, common), known, common)


@contextmanager
def _opened(path: Path, where: str) -> Iterator[Any]:
    from raft_ray.data.files.workbook_reader import open_workbook

    try:
        with zipfile.ZipFile(path) as archive:  # No entry is ever unpacked beyond the size that it states.
            size = sum(entry.file_size for entry in archive.infolist())
        if size > MAX_BYTES:
            raise Unusable(
                f"unpacks to {size / 1e6:,.0f} MB, and the limit is {MAX_BYTES / 1e6:.0f} MB; save it as CSV"
            )
        warnings.filterwarnings("ignore", module="openpyxl")  # It warns of styles and extensions that it does not know.
        with closing(open_workbook(path)) as book:
            yield book
    except Unusable as error:
        raise DataError(f"{where}: {path.name}: {error}") from error
    except Exception as error:  # openpyxl passes on whatever its parsers raise.
        raise DataError(
            f"{where}: {path.name} cannot be read as a workbook ({first_line(error)}); save it again as .xlsx, without "
            "a password"
        ) from error


def _chosen_sheet(book: Any, path: Path, name: str | None, known: Collection[str], common: Collection[str]) -> Any:
    titles = ", ".join(sheet.title for sheet in book.worksheets)
    if name is not None:
        for sheet in book.worksheets:
            if sheet.title.strip().lower() == name.strip().lower():
                return sheet
        raise Unusable(f"has no sheet '{name}'; name one of {titles}")
    visible = (sheet for sheet in book.worksheets if sheet.sheet_state == "visible")
    tops = {sheet: top for sheet in visible if (top := list(islice(_filled_rows(sheet), _TITLE_ROWS)))}
    if not tops:
        raise Unusable("has no visible sheet with any rows; fill one")
    chosen = max(tops, key=lambda sheet: max(_header_rank(row, known, common) for row in tops[sheet]))
    if len(tops) > 1:
        warn_once(f"{path}: of the sheets {titles}, only '{chosen.title}' is read; name another as {path}#SHEET")
    return chosen


def _filled_rows(sheet: Any) -> Iterator[SheetRow]:
    sheet.reset_dimensions()  # Many programs state wrong ones.
    for number, cells in enumerate(sheet.iter_rows(), start=1):
        if number > MAX_ROWS:
            raise Unusable(f"has more than {MAX_ROWS:,} rows; save it as CSV")
        present = ((column, cell) for column, cell in enumerate(cells[:MAX_COLUMNS]) if cell.value is not None)
        if filled := {column: cell for column, cell in present if str(cell.value).strip()}:
            yield number, filled


def _known_columns(row: SheetRow, known: Collection[str]) -> int:
    """Counts the cells that hold a known column name, up to two (enough for a question and an answer)."""
    return min(2, sum(str(cell.value).strip().lower() in known for cell in row[1].values()))


def _header_rank(row: SheetRow, known: Collection[str], common: Collection[str]) -> tuple[int, ...]:
    """Returns a sort key that is higher for a row that looks more like the header of a table."""
    if not common:
        return (_known_columns(row, known),)
    return _known_columns(row, {*known, *common}), _known_columns(row, known), min(2, len(row[1]))


def _records(sheet: Any, known: Collection[str], common: Collection[str]) -> Records:
    rows = _filled_rows(sheet)
    if not (top := list(islice(rows, _TITLE_ROWS))):
        return
    header = max(top, key=lambda row: (_known_columns(row, known), min(2, len(row[1]))))
    if common:
        known = {*known, *common}
        width = 1 + max(max(cells) for _, cells in top)
        texts = [[str(cells[at].value) if at in cells else "" for at in range(width)] for _, cells in top]
        header = top[header_row(texts, known)]
    names = {column: _shown(cell).strip() for column, cell in header[1].items()}
    check_distinct_columns(list(names.values()))
    if common and len(names) == 2:  # Both columns are read, whatever their names.
        known = {name.lower() for name in names.values()}
    for number, cells in chain(top[top.index(header) + 1 :], rows):
        own = {name: cells[column] for column, name in names.items() if column in cells}
        if failed := [name for name, cell in own.items() if cell.data_type == "e" and name.lower() in known]:
            yield SourceOffset(number), Unusable(f"its cell '{failed[0]}' shows the error {own[failed[0]].value}")
        elif own:
            yield SourceOffset(number), {name: _shown(own[name]) if name in own else None for name in names.values()}


def _shown(cell: Any) -> str:
    return unescaped(cell_text(cell.value, cell.number_format or "General")).replace("\r\n", "\n")
