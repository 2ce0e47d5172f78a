"""Keeps the files that a migration replaces, so that it can be repeated after a kill."""

import shutil
from pathlib import Path

from raft_ray.compat.formats import originals
from raft_ray.storage.files import not_linked, replacing, writing


def kept_original(folder: Path, number: int, path: Path) -> Path:
    """Returns the copy of a run's file as it was in format `number`, and makes that copy if there is none."""
    kept = originals(folder, number) / path.relative_to(folder)
    if not kept.exists():
        copy_whole(path, kept)
    return kept


def copy_whole(source: Path, target: Path) -> None:
    """Atomically copies a file with its times. Raises `RaftError`."""
    with writing(target):
        target.parent.mkdir(parents=True, exist_ok=True)
        with replacing(target) as new:
            shutil.copy2(not_linked(source), new)
