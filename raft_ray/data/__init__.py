"""Reads and validates rows from any data source. Errors name the line or row.

`files` streams records, `tables` and `chats` turn them into examples, `rows` checks those, and `row_table` holds them.
`run_tables` keeps a run's tables in its folder.

The names below are imported at their first use, so that the trainer can import `chats` without the file readers.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raft_ray.data.files.sources import Source
    from raft_ray.data.row_table import RowTable, Slice, read_table
    from raft_ray.data.rows import BadRow, Check, Row, length_check, with_source, write_bad_rows
else:
    _MODULES = {
        "Source": "files.sources",
        **dict.fromkeys(("RowTable", "Slice", "read_table"), "row_table"),
        **dict.fromkeys(("BadRow", "Check", "Row", "length_check", "with_source", "write_bad_rows"), "rows"),
    }

    def __getattr__(name: str) -> Any:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
