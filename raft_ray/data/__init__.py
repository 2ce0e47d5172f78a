"""Reads and validates rows from any data source. Errors name the line or row.

`files` streams records, `tables` and `chats` turn them into examples, `rows` checks those, and `row_table` holds them.
`run_tables` keeps a run's tables in its folder.
"""

from raft_ray.data.files.sources import Source
from raft_ray.data.row_table import RowTable, Slice, read_table
from raft_ray.data.rows import BadRow, Check, Row, length_check, with_source, write_bad_rows
