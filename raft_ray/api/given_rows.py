"""Writes rows that a program holds in memory to a file, so that they are read, checked and resumed like any others."""

import hashlib
import json
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from raft_ray.errors import DataError
from raft_ray.storage.files import ROWS_FOLDER, make_private_folder, writing

RowsLike = str | os.PathLike[str] | Iterable[Any]
"""A source as `data.train` takes it, a list of sources, a list of dicts, a `datasets.Dataset` or a DataFrame."""


def rows_source(rows: RowsLike, split: str, run_dir: Callable[[], str]) -> str | list[str]:
    """Returns the value of `data.train` or `data.test` for `rows`.

    Rows in memory go to `ROWS_FOLDER` beside the run folder. The file is named by its content, so the same rows resume
    the same run.

    Raises:
        DataError: if `rows` is no table.
    """
    if isinstance(rows, str | os.PathLike):
        return os.fspath(rows)
    if isinstance(rows, list | tuple) and rows and all(isinstance(each, str | os.PathLike) for each in rows):
        return list(map(os.fspath, rows))
    folder = Path(os.path.abspath(run_dir())).parent / ROWS_FOLDER
    digest = hashlib.sha256()
    with writing(folder):
        make_private_folder(folder)
        with tempfile.TemporaryDirectory(dir=folder) as scratch:
            path = Path(scratch, "rows")
            with path.open("wb") as file:
                for line in _lines(rows, split):
                    digest.update(line)
                    file.write(line)
            if not path.stat().st_size:
                raise DataError(f"{split}: has no rows; pass at least one")
            return str(path.replace(folder / f"{digest.hexdigest()[:16]}.jsonl"))


def _lines(rows: Any, split: str) -> Iterator[bytes]:
    import pandas as pd

    for index, record in enumerate(_records(rows, split)):
        if not isinstance(record, Mapping):
            raise DataError(
                f"{split}[{index}]: is a {type(record).__name__}; pass a dict with a question and an answer"
            )
        cells = {str(name): None if pd.isna(value) is True else value for name, value in record.items()}
        yield json.dumps(cells, default=_plain).encode() + b"\n"


def _records(rows: Any, split: str) -> Iterable[Any]:
    import datasets
    import pandas as pd

    if isinstance(rows, datasets.DatasetDict | datasets.IterableDatasetDict) and split in rows:
        rows = rows[split]
    if isinstance(rows, pd.DataFrame):
        if not rows.columns.is_unique:
            raise DataError(f"{split}: two columns have the same name; rename or drop one")
        return map(_numbers_as_text, rows.to_dict("records"))
    if isinstance(rows, datasets.Dataset | datasets.IterableDataset):
        features = (rows.features or {}).items()
        labels = {name: dict(enumerate(kind.names)) for name, kind in features if isinstance(kind, datasets.ClassLabel)}
        return (row | {name: names.get(row[name]) for name, names in labels.items()} for row in rows.with_format(None))
    if isinstance(rows, Mapping) or not isinstance(rows, Iterable):
        raise DataError(f"{split}: is a {type(rows).__name__}; pass a path, a list of dicts, a Dataset or a DataFrame")
    return rows


def _numbers_as_text(record: dict[Any, Any]) -> dict[Any, Any]:
    """Converts the numbers in a flat DataFrame row to strings, as they would be read from CSV.

    pandas parses answers such as `4` as numbers. Rows with a list are unchanged, since a number may index its choices.
    """
    import pandas as pd

    if any(map(pd.api.types.is_list_like, record.values())):
        return record
    return {
        name: str(value) if type(value) in (int, float) and pd.notna(value) else value for name, value in record.items()
    }


def _plain(value: Any) -> Any:
    """Converts NumPy's arrays and numbers to Python's, and any other value, such as a date, to its text."""
    return value.tolist() if hasattr(value, "tolist") else str(value)
