"""Judges of the user's own, which `refine.judges` and `refine.grader` name by import path, as in `my_judges:brief`."""

from collections.abc import Callable, Sequence
from typing import Any

from raft_ray.config.import_paths import import_function
from raft_ray.errors import RaftError, first_line


def import_judge(path: str, key: str = "refine.judges") -> Callable[[Sequence[Any]], list[float | None]]:
    """Returns the judge at `path`, whose module is installed or lies in the working directory.

    Args:
        key: the config key that names the function, for messages.

    Raises:
        ConfigError: if there is no such function. The judge raises `RaftError` if the function fails, or does not
            return a score from 0 to 1, or None, for each case.
    """
    where, function = f"{key}={path}", import_function(path, key)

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
