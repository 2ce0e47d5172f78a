"""The Hugging Face hub: names with a revision (`owner/name@COMMIT`), a model's files, where there is no way to it, and
how much of a download is here."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from os.path import exists
from pathlib import Path
from typing import Any

from raft_ray.files import home

_COPIES = ["*/*.safetensors", "*/*.bin", "consolidated*"]
"""Files that hold a model's weights once more, in other formats."""
COMMIT = re.compile(r"@[0-9a-f]{40}\Z")
"""Ends a name whose commit is known."""
_NAME = re.compile(r"(?!self$|wordllama$|(?:domain|random|embedded):)([\w.-]+(?:/[\w.-]+)?)(?::[\w.-]+)?")
"""A model or data set, perhaps with a configuration; not what raft-ray itself calls by such names."""


def split_revision(name: str) -> tuple[str, str | None]:
    """A name, and the branch, tag or commit that stands after its last `@`; none is the main branch.

    Example:
        >>> split_revision("owner/model@v2"), split_revision("owner/model")
        (('owner/model', 'v2'), ('owner/model', None))
    """
    if exists(home(name)):
        return name, None
    named, *revisions = name.split("@")
    return named, revisions[-1] if revisions else None


def has_ending(name: str) -> bool:
    """Whether a source of rows is called like a file: `a.csv`, but not `org/qa-v1.1` or `org/wiki:2023.en`."""
    return Path(split_revision(name)[0].partition(":")[0]).suffix[1:].isalpha()


def commit_of(name: str, kind: str) -> str | None:
    """The commit at which a model or data set of the hub (`kind`: `model` or `dataset`) is now. None for other names,
    for one with its commit, and where it cannot be looked up, which is for its reader to tell."""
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
    """The folder, called after the commit, with a model's files of these `endings`; what is missing is downloaded.
    `told`: called with the bytes that are here, and all of them. Raises whatever the hub's client does."""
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
    """Before a name is looked up there: if the hub does not answer, its clients in this process go by what is on this
    machine from now on. By themselves they would ask for 25 s, for one file after the other."""
    from huggingface_hub import constants, get_session

    try:
        get_session().head(constants.ENDPOINT, timeout=10)
    except Exception:  # the HTTP library's, or the hub's own where it is switched off
        constants.HF_HUB_OFFLINE = True


def _bar_class(told: Callable[[int, int], None]) -> type[Any]:
    """`tqdm_class` of a download: calls `told` with the bytes that are here, and all of them, and draws nothing."""
    from tqdm import tqdm

    class Told(tqdm):
        def __init__(self, *arguments: Any, **options: Any) -> None:
            super().__init__(*arguments, **options | {"file": io.StringIO()})

        def display(self, *_: Any, **__: Any) -> None:
            if self.unit == "B" and self.total and not self.disable:  # as it is once closed
                told(int(self.n), int(self.total))

    return Told
