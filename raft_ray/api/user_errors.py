"""Turns failures of Ray and of the file system into the package's own errors."""

from collections.abc import Iterator
from contextlib import contextmanager
from errno import EACCES, EDQUOT, EFBIG, EIO, ENAMETOOLONG, ENOSPC, EPERM, EROFS, ESTALE

from raft_ray.errors import RaftError
from raft_ray.system.namesakes import check_driver_imports

_FILE_SYSTEM_ERRNOS = {EACCES, EDQUOT, EFBIG, EIO, ENAMETOOLONG, ENOSPC, EPERM, EROFS, ESTALE}
"""File system errors that are not bugs: disk full, read-only, no permission, name too long, NFS unavailable."""


def user_error(error: BaseException) -> RaftError | None:
    """Converts `error` to a user-facing `RaftError`, or returns None if it indicates a bug."""
    if type(error).__module__.partition(".")[0] == "ray":
        # Ray is already imported if it raised the error.
        from actors.runtime.remote import as_raft_error

        return as_raft_error(error)
    if isinstance(error, OSError) and error.errno in _FILE_SYSTEM_ERRNOS:
        return RaftError(f"{error.filename or 'a file'}: {error.strerror}; fix that, then run this again")
    return error if isinstance(error, RaftError) else None


@contextmanager
def raising_user_errors() -> Iterator[None]:
    """Context manager that re-raises known Ray and file system failures as `RaftError`. See `user_error`."""
    check_driver_imports()
    try:
        yield
    except Exception as error:
        known = user_error(error)
        if known is None or known is error:
            raise
        raise known from error
