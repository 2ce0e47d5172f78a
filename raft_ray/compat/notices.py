"""Prints warnings about settings and files. A config is read many times in a run, but each line appears once."""

import sys
from functools import cache

from raft_ray.system.printable import one_line


@cache
def warn_once(text: str) -> None:
    """Prints `text` as one line on standard error, unless this process has done so before."""
    print(f"warning: {one_line(text)}", file=sys.stderr)
