"""Atomic file writes, readable errors for failed writes, and the expansion of users' paths."""

import importlib.util
import os
import shutil
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import SplitResult, urlsplit

from raft_ray.errors import ConfigError, RaftError, first_line

ROWS_FOLDER = "raft-ray-rows"
"""The folder beside a run folder for the rows which a Python program passed, and for the cache of documents' rows."""


def is_written_table(path: Path) -> bool:
    """Returns whether `path` is named like the files of the rows that a model writes about documents."""
    return path.name in ("document_rows.jsonl", "document_train.jsonl", "document_test.jsonl")


def make_private_folder(folder: Path) -> None:
    """Creates a folder for users' rows, or closes an empty one. A folder that has files keeps its permissions.

    Only its owner can enter it, and its group too if it has the set-group-ID bit, which it inherits from a team's
    folder. Raises `OSError`.
    """
    folder.mkdir(parents=True, exist_ok=True)
    with suppress(OSError):  # It may be another user's, and some file systems have no permissions.
        if not any(folder.iterdir()):
            mode = stat.S_IMODE(folder.stat().st_mode)
            folder.chmod(mode & ~(stat.S_IRWXO if mode & stat.S_ISGID else stat.S_IRWXO | stat.S_IRWXG))


@contextmanager
def replacing(path: Path, prefix: str = "") -> Iterator[Path]:
    """Yields a temporary path that atomically replaces `path` when the block succeeds.

    The temporary file is `PREFIX + NAME.new` beside `path`. Until then, and after a crash, readers see the old file.

    Example:
        >>> with replacing(Path("notes.txt")) as new:
        ...     _ = new.write_text("whole")
        ...     Path("notes.txt").exists()
        False
        >>> Path("notes.txt").read_text()
        'whole'
    """
    new = path.with_name(f"{prefix}{path.name}.new")
    new.unlink(missing_ok=True)  # In another person's folder it may be a link to a file of this user.
    yield new
    new.replace(path)


def write_whole(path: Path, text: str | bytes, *, errors: str = "strict") -> None:
    """Atomically writes bytes, or text as UTF-8, to `path`.

    Args:
        errors: as for `str.encode`. It handles lone surrogates, which JSON can carry and UTF-8 cannot.

    Raises:
        RaftError: if the write fails.
    """
    with writing(path), replacing(path) as new:
        new.write_bytes(text.encode("utf-8", errors) if isinstance(text, str) else text)


def not_linked(path: Path) -> Path:
    """Returns `path` after checking that it is not a symlink. Call it before changing a file in place.

    Raises:
        RaftError: for a symlink. In another person's run folder, it could point to any file of this user.
    """
    if path.is_symlink():
        raise RaftError(f"{path}: is a link to {path.readlink()}; a run never writes to links, so put a copy there")
    return path


def package_folder(name: str) -> Path | None:
    """Returns the folder of an installed Python package without importing it, or None if it is missing."""
    try:
        spec = importlib.util.find_spec(name)
    except ModuleNotFoundError:  # Its parent package is missing.
        return None
    return next(map(Path, (spec and spec.submodule_search_locations) or ()), None)


def exists(path: Path) -> bool:
    """Returns whether a path that a user has named exists.

    Raises:
        OSError: if the file system does not tell, as in another user's private folder. `Path.exists` would return
            False there, and the user would look for a misspelt name.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError, ValueError:
        return False
    return True


def check_writable(place: Path, where: str) -> None:
    """Refuse a folder, or a new file, that could not be written; leaves nothing behind. Raises `ConfigError`, beginning
    with `where`."""
    try:
        parent = next(path for path in (place, *place.absolute().parents) if exists(path))
        tempfile.TemporaryFile(dir=parent).close()
    except OSError as error:
        raise ConfigError(f"{where}: cannot write there ({error.strerror}); choose another folder") from error


def home(path: str) -> Path:
    """Expands a leading `~` in `path`. A `~name` of an unknown user is left unchanged.

    Raises:
        RaftError: if the user has no home folder, as can happen in containers with a numeric user id.
    """
    found = os.path.expanduser(path)
    if found.startswith("~/"):
        raise RaftError(f"{path}: this user has no home folder; set HOME to a folder that you may write to")
    return Path(found)


def cached_models() -> Path:
    """Returns the folder of the models that raft-ray has made, in `$RAFT_RAY_CACHE` or `~/.cache/raft-ray`."""
    return home(os.environ.get("RAFT_RAY_CACHE") or "~/.cache/raft-ray") / "models"


def split_uri(text: str) -> SplitResult | None:
    """Parses a URI or path, or returns None if its host or port is invalid, as in `http://[HOST]:PORT`."""
    try:
        uri = urlsplit(text)
        _ = uri.port
    except ValueError:
        return None
    return uri


@contextmanager
def writing(path: Path | str) -> Iterator[None]:
    """Converts file system errors in the block into a `RaftError` that names `path` and the fix."""
    try:
        yield
    except Exception as error:
        # safetensors and tokenizers, which are written in Rust, raise exceptions of their own.
        if isinstance(error, RaftError) or not (isinstance(error, OSError) or "os error" in str(error)):
            raise
        reason = getattr(error, "strerror", None) or first_line(error)
        raise RaftError(
            f"{path}: cannot be written ({reason}); free space there or make it writable, then run this again "
            "(a run with --resume)"
        ) from error


def check_disk_not_full(folder: Path) -> None:
    """Raises `RaftError` if the disk of `folder` has less than a MiB left, which explains any other failure."""
    if folder.exists() and shutil.disk_usage(folder).free < 2**20:
        raise RaftError(f"{folder}: its disk is full; free some space there, and go on with --resume")
