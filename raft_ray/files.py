"""Files that are there whole or not at all, disks that are full, and paths as users write them."""

from __future__ import annotations

import importlib.util
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import SplitResult, urlsplit

from raft_ray.errors import ConfigError, RaftError, first_line


@contextmanager
def replacing(path: Path, prefix: str = "") -> Iterator[Path]:
    """A new file for the block to write, `PREFIX + NAME.new` beside `path`, which then takes its place: who reads it
    meanwhile, or after a death in between, finds the file before.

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
    """Write bytes, or a text in UTF-8, as `replacing` does. `errors` is for lone surrogates, which JSON carries and
    UTF-8 cannot; as for `str.encode`. Raises `RaftError` where the file system does not take it."""
    with writing(path), replacing(path) as new:
        new.write_bytes(text.encode("utf-8", errors) if isinstance(text, str) else text)


def not_linked(path: Path) -> Path:
    """`path`, of a file that is added to or changed in place. Raises `RaftError` for a link: in another person's run
    folder it may lead to any file of this user."""
    if path.is_symlink():
        raise RaftError(f"{path}: is a link to {path.readlink()}; a run writes through none, so put a copy there")
    return path


def package_folder(name: str) -> Path | None:
    """The folder of an installed package, which is not imported for that; none where it is missing."""
    try:
        spec = importlib.util.find_spec(name)
    except ModuleNotFoundError:  # of the package around it
        return None
    return next(map(Path, (spec and spec.submodule_search_locations) or ()), None)


def check_writable(place: Path, where: str) -> None:
    """Refuse a folder, or a new file, that could not be written; leaves nothing behind. Raises `ConfigError`, beginning
    with `where`."""
    try:
        parent = next(path for path in (place, *place.absolute().parents) if path.exists())
        tempfile.TemporaryFile(dir=parent).close()
    except OSError as error:
        raise ConfigError(f"{where}: cannot write there ({error.strerror}); choose another folder") from error


def home(path: str) -> Path:
    """`path` with `~` for the folder that it means; as it stands where that is nobody's, and nothing is there. Raises
    `RaftError` for a user without a home folder, as containers with a number for a user may have it."""
    found = os.path.expanduser(path)
    if found.startswith("~/"):
        raise RaftError(f"{path}: this user has no home folder; set HOME to a folder that you may write to")
    return Path(found)


def cached_models() -> Path:
    """Returns the folder of the models that raft-ray has made, in `$RAFT_RAY_CACHE` or `~/.cache/raft-ray`."""
    return home(os.environ.get("RAFT_RAY_CACHE") or "~/.cache/raft-ray") / "models"


def split_uri(text: str) -> SplitResult | None:
    """The parts of a URI or path; none where its host or port is none, as in `http://[HOST]:PORT`."""
    try:
        uri = urlsplit(text)
        _ = uri.port
    except ValueError:
        return None
    return uri


@contextmanager
def writing(path: Path | str) -> Iterator[None]:
    """Raise `RaftError`, which names `path` and the fix, for what the file system refuses in the block."""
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
