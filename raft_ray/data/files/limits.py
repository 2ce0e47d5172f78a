"""The size limits of a table's rows, which keep a damaged or highly compressed file from filling the memory."""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import IO, Any, AnyStr

from raft_ray.storage.json_files import Unusable

MAX_CELL = 2_000_000
"""The characters of one text, which are about those of a long novel."""
MAX_ROW = 16_000_000
"""The bytes or characters of a row as its file has it."""
MAX_OBJECT = 200_000_000
"""The bytes of a JSON object that holds all rows of a file, and so is parsed at once."""


def row_too_large(place: object) -> Unusable:
    """Returns the error for a row above `MAX_ROW`. It ends the reading, since the row's end is not looked for."""
    return Unusable(f"{place}: the row has more than {MAX_ROW // 10**6} MB, which is the limit; shorten or remove it")


def bounded_lines[AnyStr: (bytes, str)](stream: IO[AnyStr], limit: int) -> Iterator[AnyStr]:
    """Yields the lines of a file. One that is longer than `limit` comes in parts, of which the first is longer too."""
    return iter(partial(stream.readline, limit + 1), stream.read(0))


def first_lines[AnyStr: (bytes, str)](lines: Iterable[AnyStr], count: int, size: int) -> list[AnyStr]:
    """Takes up to `count` lines, and none after the one with which they reach `size` together."""
    taken = []
    for line in lines:
        taken.append(line)
        size -= len(line)
        if len(taken) == count or size <= 0:
            break
    return taken


def checked_cells(record: dict[str, Any] | Unusable) -> dict[str, Any] | Unusable:
    """Returns `record`, or an `Unusable` if one of its texts, however deeply nested, is above `MAX_CELL`."""
    if isinstance(record, Unusable):
        return record
    for name, cell in record.items():
        values = [cell]
        for value in values:
            if isinstance(value, dict | list):
                values += value.values() if isinstance(value, dict) else value
            elif isinstance(value, str) and len(value) > MAX_CELL:
                return Unusable(
                    f"field '{name}' has {len(value):,} characters, and the limit is {MAX_CELL:,}; shorten or split it"
                )
    return record
