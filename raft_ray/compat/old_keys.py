"""Translates the config keys and values of earlier releases into today's. A later rename is one line in a table."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from typing import Any

from raft_ray.compat.notices import warn_once
from raft_ray.errors import ConfigError

RENAMED_KEYS = {
    "data.prompt_field": "data.columns.prompt",
    "data.answer_field": "data.columns.answer",
    "data.answers_field": "data.columns.answers",
    "data.choices_field": "data.columns.choices",
    "data.messages_field": "data.columns.messages",
    "rollout.chunk_rows": "rollout.batch_rows",
    "rollout.tries": "rollout.max_failures",
    "learner.workers": "learner.num_workers",
    "learner.batch": "learner.global_batch_size",
    "learner.tokens": "learner.max_tokens_per_microbatch",
}
RENAMED_VALUES = {"learner.graphs": {"recompute": "two_pass", "hold": "keep_graph"}}
NOW_NULL = {"data.prompt_field": "prompt", "data.answer_field": "answer", "data.messages_field": "messages"}
"""Old defaults that null stands for today. A column that is named must exist, which these did not have to."""


def current_spelling(key: str, value: Any) -> tuple[str, Any]:
    """Translates a deprecated config key or value to its current name. Others are returned unchanged.

    Example:
        >>> current_spelling("learner.batch", 8), current_spelling("learner.graphs", "hold")
        (('learner.global_batch_size', 8), ('learner.graphs', 'keep_graph'))
    """
    if isinstance(value, str):
        value = None if NOW_NULL.get(key) == value else RENAMED_VALUES.get(key, {}).get(value, value)
    return RENAMED_KEYS.get(key, key), value


def translate(values: dict[str, Any], where: str = "") -> tuple[dict[str, Any], list[str]]:
    """Returns a copy of a nested config with deprecated keys and values renamed, and a phrase for each renaming.

    Raises:
        ConfigError: if both spellings of a key have different values. The message begins with `where`.
    """
    values, found = deepcopy(values), list[str]()
    _translate_references(values, found)
    for tree in _config_trees(values):
        for old in (*RENAMED_KEYS, *RENAMED_VALUES):
            section, name = old.split(".")
            if name not in _mapping(tree.get(section)):
                continue
            given = tree[section].pop(name)
            new, value = current_spelling(old, given)
            *sections, last = new.split(".")
            place = tree
            for part in sections:
                place = _mapping(place.setdefault(part, {}))
            if place.setdefault(last, value) not in (value, given):
                raise _conflict(where, old, new)
            found += _renamed(old, given)
    if grid := _mapping(_mapping(values.get("compare")).get("grid")):
        values["compare"]["grid"] = _translate_grid(grid, where, found)
    return values, list(dict.fromkeys(found))


def modernised(values: dict[str, Any], where: str = "") -> dict[str, Any]:
    """Returns a copy of a nested config with deprecated keys and values replaced by their current names.

    If there are any, it prints one warning that begins with `where` and lists the new names.
    """
    values, found = translate(values, where)
    if found:
        warn_once(f"{where}deprecated spelling: {', '.join(found)}")
    return values


def _config_trees(values: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yields every dict that can hold config keys: `values`, and each one in `run.overrides` and
    `compare.overrides`.
    """
    yield values
    for section in ("run", "compare"):
        yield from map(_mapping, _mapping(_mapping(values.get(section)).get("overrides")).values())


def _translate_grid(grid: dict[str, Any], where: str, found: list[str]) -> dict[str, Any]:
    translated: dict[str, Any] = {}
    for key, points in grid.items():
        if isinstance(points, list):
            found += [phrase for point in points for phrase in _renamed(key, point)]
            points = [current_spelling(key, point)[1] for point in points]
        new = RENAMED_KEYS.get(key, key)
        if translated.setdefault(new, points) != points:
            raise _conflict(f"{where}compare.grid: ", next(old for old in grid if RENAMED_KEYS.get(old) == new), new)
    return translated


def _translate_references(values: dict[str, Any] | list[Any], found: list[str]) -> None:
    """Turns `${learner.batch}` into `${learner.global_batch_size}` in place."""
    container: Any = values
    for place, value in list(values.items() if isinstance(values, dict) else enumerate(values)):
        if isinstance(value, dict | list):
            _translate_references(value, found)
        elif isinstance(value, str):
            for old in (old for old in RENAMED_KEYS if f"${{{old}}}" in value):
                container[place] = container[place].replace(f"${{{old}}}", f"${{{RENAMED_KEYS[old]}}}")
                found += _renamed(old, None)


def _renamed(key: str, value: Any) -> list[str]:
    new_key, new_value = current_spelling(key, value)
    if new_key != key:
        return [f"{key} is now {new_key}"]
    return [f"{key}={value} is now {new_value}"] if new_value is not value else []


def _conflict(where: str, old: str, new: str) -> ConfigError:
    return ConfigError(f"{where}{old} is the old name of {new}, and the two have different values; remove {old}")


def _mapping(value: Any) -> dict[str, Any]:
    """Returns `value` if it is a dict, and otherwise an empty dict. Config validation reports the wrong type later."""
    return value if isinstance(value, dict) else {}
