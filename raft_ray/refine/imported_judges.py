"""Judges of the user's own, which `refine.judges` and `refine.grader` name by import path, as in `my_judges:brief`."""

import os
import sys
from collections.abc import Callable, Sequence
from pkgutil import resolve_name
from typing import Any

from raft_ray.errors import ConfigError, RaftError, first_line


def is_import_path(name: str) -> bool:
    """Returns whether a judge's name has the form `module:function`. No model's name has a colon."""
    return ":" in name


def import_judge(path: str, key: str = "refine.judges") -> Callable[[Sequence[Any]], list[float | None]]:
    """Returns the judge at `path`, whose module is installed or lies in the working directory.

    Args:
        key: the config key that names the function, for messages.

    Raises:
        ConfigError: if there is no such function. The judge raises `RaftError` if the function fails, or does not
            return a score from 0 to 1, or None, for each case.
    """
    where = f"{key}={path}"
    fix = "name a function of a module in this folder or of an installed package, as in my_judges:brief"
    if path.startswith("__main__:"):
        raise ConfigError(f"{where}: workers cannot import a script or notebook; {fix}")
    if os.getcwd() not in sys.path:
        sys.path.append(os.getcwd())
    try:
        function = resolve_name(path)
    except Exception as error:
        raise ConfigError(f"{where}: cannot be imported ({first_line(error)}); {fix}") from error
    if not callable(function):
        raise ConfigError(f"{where}: is no function; {fix}")

    def judge(cases: Sequence[Any]) -> list[float | None]:
        contract = "it must return a score from 0 to 1, or None, for each case"
        try:
            scores = [None if score is None else float(score) for score in function(cases)]
        except Exception as error:
            raise RaftError(f"{where}: failed with {type(error).__name__}: {first_line(error)}; {contract}") from error
        if len(scores) != len(cases):
            raise RaftError(f"{where}: returned {len(scores)} scores for {len(cases)} cases; {contract}")
        if wrong := [score for score in scores if score is not None and not 0 <= score <= 1]:
            raise RaftError(f"{where}: returned {wrong[0]:g}; {contract}")
        return scores

    return judge
