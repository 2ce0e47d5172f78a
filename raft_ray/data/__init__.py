"""Reads and validates rows from any data source. Errors name the line or row.

`sources` locates the files, `readers` parses them, `record` converts records to rows, `table` stores rows on disk.
"""

from typing import TYPE_CHECKING

from raft_ray.compat.old_names import moved_from
from raft_ray.data.rows import BadRow, Check, Row, length_check, with_source, write_bad_rows
from raft_ray.data.sources import Source
from raft_ray.data.table import RowTable, Slice, read_table

if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = moved_from(__name__)
