"""Turns failures of Ray and of the file system into the package's own errors."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from errno import EACCES, EDQUOT, EFBIG, EIO, ENAMETOOLONG, ENOSPC, EPERM, EROFS, ESTALE

from raft_ray.errors import RaftError

_OF_THE_MACHINE = {EACCES, EDQUOT, EFBIG, EIO, ENAMETOOLONG, ENOSPC, EPERM, EROFS, ESTALE}
"""What a file system refuses through no fault of the program: full, read-only, not ours, names too long, NFS away."""


def user_error(error: BaseException) -> RaftError | None:
    """Returns the error that tells the user of `error`, or None for a defect."""
    if type(error).__module__.partition(".")[0] == "ray":
        # A command that got it has Ray imported.
        from actors.runtime.remote import understood

        return understood(error)
    if isinstance(error, OSError) and error.errno in _OF_THE_MACHINE:
        return RaftError(f"{error.filename or 'a file'}: {error.strerror}; see to that, then run this again")
    return error if isinstance(error, RaftError) else None


@contextmanager
def raising_user_errors() -> Iterator[None]:
    """Raises the `user_error` of a failure in the block in its place."""
    try:
        yield
    except Exception as error:
        known = user_error(error)
        if known is None or known is error:
            raise
        raise known from error
