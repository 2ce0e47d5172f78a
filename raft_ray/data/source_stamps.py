"""Stamps the local files of a source, so that a run can name the ones that have changed since it read them."""

import glob
import hashlib
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from raft_ray.config.references import shown
from raft_ray.storage.files import ROWS_FOLDER, home

MAX_HASHED_BYTES = 2**28
"""The files of a larger source are stamped by their size and time, since `data.limit` may read only a few rows."""


def source_stamps(sources: Iterable[str]) -> dict[str, str]:
    """Returns a stamp for each readable file of `sources`, by name. Data sets of the hub and domains have no files."""
    stamps = {}
    for source in sources:
        with suppress(OSError, ValueError):
            files = {name: path for name, path in _named_files(source) if path.is_file()}
            is_small = sum(path.stat().st_size for path in files.values()) <= MAX_HASHED_BYTES
            for name, path in files.items():
                with suppress(OSError):
                    stamps[name] = _content_hash(path) if is_small else f"{path.stat().st_size} {path.stat().st_mtime}"
    return stamps


def _named_files(source: str) -> Iterator[tuple[str, Path]]:
    path = home(source)
    if path.is_dir():
        yield from ((os.path.join(shown(source), file.relative_to(path)), file) for file in _files_below(path))
    elif path.exists():
        yield shown(source), path
    elif "#" in source:  # It names a workbook's sheet.
        yield shown(source), home(source.rpartition("#")[0])
    elif glob.has_magic(source):
        yield from ((name, Path(name)) for name in glob.glob(str(path), recursive=True))


def _files_below(folder: Path) -> Iterator[Path]:
    """Yields the files in a folder and its subfolders, without hidden files, lock files and the folders of runs."""
    for path in sorted(folder.iterdir()):
        if path.name.startswith((".", "~$", "__", ROWS_FOLDER)):
            continue
        if not path.is_dir():
            yield path
        elif not (path.is_symlink() or (path / "format.json").exists()):
            yield from _files_below(path)


def _content_hash(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()[:16]
