"""Finds a user's own Python files that would be imported in the place of a package that a run needs."""

import os
import sys
from collections.abc import Iterable
from importlib.machinery import PathFinder
from pathlib import Path

from raft_ray.errors import ConfigError

NEEDED = ("actors", "raft_ray", "ray", "torch", "transformers", "tokenizers", "vllm", "deepspeed", "numpy")


def check_driver_imports() -> None:
    """Raises `ConfigError` if this process would import a user's file as `actors`."""
    _check(sys.path[:1], ["actors"])


def check_worker_imports() -> None:
    """Raises `ConfigError` if Ray's workers would import a user's file in the place of a package.

    Ray puts the working directory and the folder of the driver's script before the installed packages.
    """
    script = os.path.dirname(os.path.abspath(sys.argv[0]))
    _check([os.getcwd(), *([script] if script in sys.path else [])], NEEDED)


def _check(folders: Iterable[str], names: Iterable[str]) -> None:
    for folder in map(os.path.abspath, folders):
        is_checkout = Path(folder, "raft_ray", "__init__.py").exists()
        for name in names:
            if is_checkout and name in ("actors", "raft_ray"):
                continue
            # A folder without `__init__.py` has no origin, and hides no installed package.
            if (found := PathFinder.find_spec(name, [folder])) and found.origin:
                place = Path(found.origin).parent if found.submodule_search_locations else found.origin
                raise ConfigError(
                    f"{place}: would be imported in the place of the package {name}, which a run needs; rename it, "
                    "or start from another folder"
                )
