"""A row of an Arrow or Parquet table, with the part of the table's schema that is needed to read it."""

from typing import Any


class ArrowRecord(dict[str, Any]):
    """A row of a typed table, whose nested objects may be padded with nulls (`raft_ray.data.tables.null_padding`).

    Args:
        class_names: the names of the classes of each `ClassLabel` column.
    """

    def __init__(self, fields: dict[str, Any], class_names: dict[str, list[str]]) -> None:
        super().__init__(fields)
        self.class_names = class_names


def declared_classes(features: dict[str, Any]) -> dict[str, list[str]]:
    """Returns the class names of each column that holds a `ClassLabel` or a list of them.

    Args:
        features: the column types of a Hugging Face data set, as `Features.to_dict` returns them.
    """
    found = {}
    for column, kind in features.items():
        item = kind[0] if isinstance(kind, list) else kind.get("feature", kind)
        if "_type" in item and "names" in item:
            found[column] = item["names"]
    return found
