"""Loads data sets from the Hugging Face Hub, or from a folder with a data set card, through `datasets`.

Their CSV and JSON files are parsed by `raft_ray.data.files.readers`, because `datasets` would infer types: it reads
`007` as 7, `NA` as null, and `1969-07-20` as a timestamp.
"""

import io
import json
import logging
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pyarrow as pa

from raft_ray.data.files.readers import BATCH, read_text, with_labels
from raft_ray.data.tables.arrow_records import ArrowRecord, declared_classes
from raft_ray.storage.json_files import Unusable
from raft_ray.system.hub import COMMIT, ask_hub

_RECORD = "raft_ray_record"
"""Name of the only column of a parsed text file. It holds JSON: the record, or an error message."""
_PLAIN = {"name", "version", "description", "data_dir", "data_files", "features", "sep"}
"""Data set card options that are compatible with our readers. `sep` must be a comma or a tab."""
_TEXT = ("csv", "json")

_log = logging.getLogger(__name__)


def read_split(
    name: str, configuration: str | None, split: str, *, streaming: bool, revision: str | None
) -> Iterator[Any]:
    """Yields the records of a split, with an `Unusable` for each unreadable one. Errors of `datasets` propagate."""
    import datasets

    with TemporaryDirectory(prefix="raft-ray-", ignore_cleanup_errors=True) as temporary:
        # The cache is keyed only by a folder's name and card, so it would return stale rows.
        if not (local := {"cache_dir": temporary} if Path(name).is_dir() else {}):
            ask_hub()
        elif split.isidentifier() and split != "all":  # Only slices need a copy.
            streaming = True
        data, cache = None, f"{temporary if local else datasets.config.HF_DATASETS_CACHE}/raft-ray"
        classes: dict[str, list[str]] = {}
        # On failure, `load_dataset` below tries more layouts and its own cache, or reports the error.
        with suppress(Exception):
            builder = datasets.load_dataset_builder(name, configuration, revision=revision, cache_dir=cache)
            classes = _labels(builder.info.features)
            if (parsed := _parsed(builder, split, streaming)) is not None:
                _check_commit(parsed, revision)
                next(iter(parsed))  # A stream only fails once it is read.
                data = parsed
        if data is None:
            data = datasets.load_dataset(
                name, configuration, split=split, streaming=streaming, revision=revision, **local
            )
            if getattr(data, "builder_name", None) in _TEXT:
                _log.warning("%s: `datasets` has guessed its types (007 as 7); name its files to keep every text", name)
            _check_commit(data, revision)
        for record in records_of(data):
            yield ArrowRecord(record, classes) if classes and type(record) is dict else record


def records_of(data: Any) -> Iterator[Any]:
    """Yields each row of a Hugging Face `Dataset` or `IterableDataset` as a dict.

    A row that could not be parsed is yielded as an `Unusable` error.
    """
    labels = _labels(getattr(data, "features", None) or {})
    for row in data:
        record = json.loads(row[_RECORD]) if _RECORD in row else with_labels(row, labels)
        yield Unusable(record) if isinstance(record, str) else record


def _labels(features: Any) -> dict[str, list[str]]:
    return declared_classes(features.to_dict()) if features else {}


def _parsed(builder: Any, split: str, streaming: bool) -> Any:
    """Loads a Hugging Face data set's split with raft-ray's CSV and JSON parsers in place of those of `datasets`.

    The result has a single column, `_RECORD`, which holds each row or its parse error as JSON.

    Returns None if the files are not CSV or JSON, or if the card sets custom parsing options.
    """
    from datasets import Features, Value

    if builder.name != "cache":  # `datasets` uses the cache builder when the Hub is unreachable.
        usual = vars(type(builder.config)()) if builder.name in _TEXT else None
        if usual is None or any(getattr(builder.config, key) != usual[key] for key in usual.keys() - _PLAIN):
            return None
        if not (kind := {None: ".json", ",": ".csv", "\t": ".tsv"}.get(getattr(builder.config, "sep", None))):
            return None
        builder._generate_tables = partial(_tables, kind, builder.info.features or {})  # Patches this instance only.
        builder.info.features = Features({_RECORD: Value("string")})
    if streaming:
        return builder.as_streaming_dataset(split=split)
    builder.download_and_prepare()
    return builder.as_dataset(split=split)


def _tables(
    kind: str, features: Any, files_iterables: Iterable[Iterable[str]], **_: Any
) -> Iterator[tuple[Any, pa.Table]]:
    from datasets.builder import Key
    from datasets.utils.file_utils import xopen

    for shard, files in enumerate(files_iterables):
        for file in files:
            with xopen(file, "rb") as stream:
                found = read_text(io.BufferedReader(stream), kind)
                while batch := list(islice(found, BATCH)):
                    texts = [json.dumps(_declared(record, features)) for _, record in batch]
                    yield Key(shard, batch[0][0].line), pa.table({_RECORD: texts})


def _declared(record: dict[str, Any] | Unusable, features: Any) -> Any:
    """Applies a data set card's column types to a parsed row. For an unparsable row, returns the error message.

    The integer and label types that the card declares are applied, since such values may index the choices.
    """
    if isinstance(record, Unusable):
        return str(record)
    for key, kind in features.items():
        if "int" in getattr(kind, "dtype", "") and str(record.get(key)).isdecimal():
            record[key] = int(record[key])
    return with_labels(record, _labels(features))


def _check_commit(data: Any, revision: str | None) -> None:
    """Raises `ValueError` if `data` comes from a different commit than `revision`.

    Offline, `datasets` loads the newest cached commit regardless of the one requested.
    """
    for file in getattr(data, "cache_files", [])[:1]:
        found = Path(file["filename"]).parent.name
        if found != revision and all(COMMIT.match(f"@{each}") for each in (found, revision)):
            raise ValueError(f"the cache gave commit {found}")
