"""Keeps what a frozen model has generated in the user's cache, so that later runs do not generate it again.

An entry is a JSON or safetensors file in `generations/` whose name is the hash of everything that decides it. The cache
only saves time: an entry that cannot be read counts as missing, and one that cannot be written is dropped.
"""

import json
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

import numpy as np
import safetensors.numpy
from pydantic import TypeAdapter

from raft_ray import __version__
from raft_ray.errors import RaftError
from raft_ray.storage.files import cached_models
from raft_ray.storage.hashing import text_hash

REUSE_VARIABLE = "RAFT_RAY_REUSE"
"""Setting this environment variable to 0 turns the cache off."""
MAX_BYTES = 2**30
"""Above this size, the entries that were used least recently are removed."""


def reused[T](key: Any, kind: type[T], compute: Callable[[], T]) -> T:
    """Returns the value that is stored under `key`, or computes and stores it.

    Args:
        key: everything that decides the value, as plain values that JSON can hold.
        kind: the value's type, against which a stored value is validated.
    """
    adapter = TypeAdapter(kind)
    return _read_or_compute(_entry(key, "json"), compute, adapter.validate_json, adapter.dump_json)


def reused_arrays(key: Any, compute: Callable[[], dict[str, np.ndarray]]) -> dict[str, np.ndarray]:
    """Returns the named arrays that are stored under `key`, or computes and stores them. See `reused`."""
    return _read_or_compute(_entry(key, "safetensors"), compute, safetensors.numpy.load, safetensors.numpy.save)


def _read_or_compute[T](
    path: Path | None, compute: Callable[[], T], decode: Callable[[bytes], T], encode: Callable[[T], bytes]
) -> T:
    if path is None:
        return compute()
    with suppress(OSError, ValueError, safetensors.SafetensorError):
        value = decode(path.read_bytes())
        path.touch()
        return value
    value = compute()
    with suppress(OSError, ValueError):
        _store(path, encode(value))
    return value


def _entry(key: Any, suffix: str) -> Path | None:
    if os.environ.get(REUSE_VARIABLE) == "0":
        return None
    try:
        folder = cached_models().with_name("generations")
    except RaftError:  # The user has no home folder.
        return None
    return folder / f"{text_hash(json.dumps([__version__, key], sort_keys=True))}.{suffix}"


def _store(path: Path, content: bytes) -> None:
    if len(content) > MAX_BYTES:  # It would push out every other entry, and then itself.
        return
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with NamedTemporaryFile(dir=path.parent, delete=False) as new:  # Several runs may write the same entry.
        new.write(content)
    os.replace(new.name, path)
    entries = {entry: entry.stat() for entry in path.parent.iterdir()}
    size = 0
    for entry in sorted(entries, key=lambda entry: -entries[entry].st_mtime_ns):
        size += entries[entry].st_size
        if size > MAX_BYTES:
            entry.unlink(missing_ok=True)
