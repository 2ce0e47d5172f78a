"""Finds the rows of a JSON file that is one object, such as `{"version": 2, "data": [...]}`."""

from collections.abc import Collection
from typing import Any

from raft_ray.data.tables.chat_formats import is_message_list
from raft_ray.storage.json_files import Unusable


def wrapped_rows(document: dict[str, Any], known: Collection[str]) -> list[Any] | None:
    """Returns the rows inside a JSON object, or None if the object is a row itself.

    The rows are its only list of objects, its values if they are keyed by an identifier, or its columns as pandas'
    `to_json` writes them.

    Args:
        known: column names in lower case.

    Raises:
        Unusable: if the object has several lists of rows.
    """
    if (rows := _from_columns(document)) is not None:
        return rows
    lists = _row_lists(document)
    with_names = {name: rows for name, rows in lists.items() if sum(key.lower() in known for key in rows[0]) > 1}
    # A wrapper may have one text with a known name, such as a summary, beside rows that have two.
    named = [value for name, value in document.items() if name.lower() in known]
    is_row = any(isinstance(value, str) for value in named) and (len(named) > 1 or not with_names)
    if is_row or any(map(is_message_list, document.values())):
        return None
    lists = with_names or lists
    if len(lists) > 1:
        raise Unusable(f"has several lists of rows ({', '.join(lists)}); save each as a file of its own")
    if lists:
        return next(iter(lists.values()))
    values = list(document.values())
    is_keyed = len(values) > 1 and all(isinstance(row, dict) and row.keys() & values[0].keys() for row in values)
    return values if is_keyed else None


def _row_lists(document: dict[str, Any], prefix: str = "") -> dict[str, list[Any]]:
    """Returns the lists of objects in `document` and in the objects inside it, by their dotted names."""
    found: dict[str, list[Any]] = {}
    for name, value in document.items():
        if isinstance(value, dict):
            found |= _row_lists(value, f"{prefix}{name}.")
        elif isinstance(value, list) and value and isinstance(value[0], dict) and not is_message_list(value):
            found[prefix + name] = value
    return found


def _from_columns(document: dict[str, Any]) -> list[dict[str, Any]] | None:
    """Transposes columns that are equally long lists of texts, or objects keyed by the same row numbers."""
    columns = list(document.values())
    if len(columns) < 2 or not columns[0]:
        return None
    first = columns[0]
    if all(isinstance(column, dict) and column.keys() == first.keys() for column in columns):
        keys = list(first) if all(map(str.isdecimal, first)) else []
    elif all(isinstance(column, list) and len(column) == len(first) for column in columns):
        keys = [] if any(isinstance(column[0], dict | list) for column in columns) else list(range(len(first)))
    else:
        return None
    return [{name: column[key] for name, column in document.items()} for key in keys] or None
