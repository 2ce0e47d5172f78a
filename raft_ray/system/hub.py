"""Hugging Face Hub helpers: revisions (`owner/name@COMMIT`), downloads with progress, and the offline fallback."""

import io
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from os.path import exists
from pathlib import Path
from typing import Any

from raft_ray.storage.files import home

_COPIES = ["*/*.safetensors", "*/*.bin", "consolidated*"]
"""Patterns of files that are not downloaded, since they duplicate the weights in other formats."""
COMMIT = re.compile(r"@[0-9a-f]{40}\Z")
"""Matches the `@COMMIT` suffix of a name that is pinned to a commit."""
_NAME = re.compile(r"(?!self$|wordllama$|(?:domain|random|embedded):)([\w.-]+(?:/[\w.-]+)?)(?::[\w.-]+)?")
"""Matches a Hub model or data set name with an optional configuration, excluding raft-ray's reserved names."""


def split_revision(name: str) -> tuple[str, str | None]:
    """Splits `NAME@REVISION` into the name and its branch, tag or commit. None means the main branch.

    >>> split_revision("owner/model@v2"), split_revision("owner/model")
    (('owner/model', 'v2'), ('owner/model', None))
    """
    if exists(home(name)):
        return name, None
    named, *revisions = name.split("@")
    return named, revisions[-1] if revisions else None


def has_ending(name: str) -> bool:
    """Returns whether a data source has a file extension: `a.csv`, but not `org/qa-v1.1` or `org/wiki:2023.en`."""
    return Path(split_revision(name)[0].partition(":")[0]).suffix[1:].isalpha()


def commit_of(name: str, kind: str) -> str | None:
    """Resolves the name of a Hub model or data set to its current commit.

    Args:
        kind: `model` or `dataset`.

    Returns:
        The commit, or None if the name is not a Hub name, is already pinned, or cannot be looked up. The code that
            later loads it reports that failure.
    """
    named, revision = split_revision(name)
    hub = _NAME.fullmatch(named)
    is_file = exists(home(named)) or (kind == "dataset" and has_ending(name))
    if hub is None or is_file or COMMIT.search(name):
        return None
    from huggingface_hub import constants, resolve_revision

    ask_hub()
    with suppress(Exception):
        offline = constants.HF_HUB_OFFLINE
        return resolve_revision(hub[1], repo_type=kind, revision=revision or "main", local_files_only=offline).resolved
    return None


def fetch(name: str, endings: Iterable[str], told: Callable[[int, int], None]) -> str:
    """Downloads a model's missing files, and returns the snapshot folder, which is named after the commit.

    Errors of the Hub client propagate.

    Args:
        endings: the extensions of the files to download.
        told: a progress callback that receives the downloaded and the total bytes.
    """
    from huggingface_hub import snapshot_download

    if not COMMIT.search(name):
        ask_hub()
    name, revision = split_revision(name)
    folder = snapshot_download(
        name,
        revision=revision,
        allow_patterns=[f"*{ending}" for ending in endings],
        ignore_patterns=_COPIES,
        tqdm_class=_bar_class(told),
    )
    return str(folder)


def ask_hub() -> None:
    """Switches this process's Hub clients to offline mode if the Hub is unreachable. Call it before a lookup.

    Otherwise they would retry for 25 s per file.
    """
    from huggingface_hub import constants, get_session

    try:
        get_session().head(constants.ENDPOINT, timeout=10)
    except Exception:  # An HTTP error, or the Hub client's own error in offline mode.
        constants.HF_HUB_OFFLINE = True


def is_reachable() -> bool:
    """Returns whether models can be downloaded."""
    from huggingface_hub import constants

    ask_hub()
    return not constants.HF_HUB_OFFLINE


def _bar_class(told: Callable[[int, int], None]) -> type[Any]:
    """Returns a silent tqdm class that reports the downloaded and the total bytes to `told`."""
    from tqdm import tqdm

    class Told(tqdm):
        def __init__(self, *arguments: Any, **options: Any) -> None:
            super().__init__(*arguments, **options | {"file": io.StringIO()})

        def display(self, *_: Any, **__: Any) -> None:
            if self.unit == "B" and self.total and not self.disable:  # A closed bar is disabled.
                told(int(self.n), int(self.total))

    return Told
