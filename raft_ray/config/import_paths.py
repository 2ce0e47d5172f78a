"""Imports the user's own functions, which a config names by import path, as in `my_module:name`."""

import os
import sys
from collections.abc import Callable
from pkgutil import resolve_name
from typing import Any

from raft_ray.errors import ConfigError, first_line


def is_import_path(name: str) -> bool:
    """Returns whether a name has the form `module:function`. No built-in loss, judge or model's entry has a colon."""
    return ":" in name


def import_function(path: str, key: str) -> Callable[..., Any]:
    """Returns the function at `path`, whose module is installed or lies in the working directory.

    Args:
        key: the config key that names the function, for messages.

    Raises:
        ConfigError: if there is no such function.
    """
    where = f"{key}={path}"
    fix = "name a function of a module in this folder or of an installed package, as in my_module:name"
    if path.startswith("__main__:"):
        raise ConfigError(f"{where}: workers cannot import a script or notebook; {fix}")
    if os.getcwd() not in sys.path:
        sys.path.append(os.getcwd())
    try:
        function: Callable[..., Any] = resolve_name(path)
    except Exception as error:
        raise ConfigError(f"{where}: cannot be imported ({first_line(error)}); {fix}") from error
    if not callable(function):
        raise ConfigError(f"{where}: is no function; {fix}")
    return function
