"""Translates the keys and values of a stored `config.yaml` into today's. A later rename is one line in a table."""

from collections.abc import Iterator
from copy import deepcopy
from typing import Any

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
    """Translates a stored config key or value to its current name. Others are returned unchanged.

    Example:
        >>> current_spelling("learner.batch", 8), current_spelling("learner.graphs", "hold")
        (('learner.global_batch_size', 8), ('learner.graphs', 'keep_graph'))
    """
    if isinstance(value, str):
        value = None if NOW_NULL.get(key) == value else RENAMED_VALUES.get(key, {}).get(value, value)
    return RENAMED_KEYS.get(key, key), value


def translate(values: dict[str, Any]) -> dict[str, Any]:
    """Returns a copy of a stored, nested config with its keys and values under their current names."""
    values = deepcopy(values)
    _translate_references(values)
    for tree in config_trees(values):
        for old in (*RENAMED_KEYS, *RENAMED_VALUES):
            section, name = old.split(".")
            if name not in _mapping(tree.get(section)):
                continue
            new, value = current_spelling(old, tree[section].pop(name))
            *sections, last = new.split(".")
            place = tree
            for part in sections:
                place = _mapping(place.setdefault(part, {}))
            place.setdefault(last, value)
    if grid := _mapping(_mapping(values.get("compare")).get("grid")):
        values["compare"]["grid"] = {RENAMED_KEYS.get(key, key): _points(key, points) for key, points in grid.items()}
    return values


def config_trees(values: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yields every dict that can hold config keys: `values`, and each one in `run.overrides` and
    `compare.overrides`.
    """
    yield values
    for section in ("run", "compare"):
        yield from map(_mapping, _mapping(_mapping(values.get(section)).get("overrides")).values())


def _points(key: str, points: Any) -> Any:
    return [current_spelling(key, point)[1] for point in points] if isinstance(points, list) else points


def _translate_references(values: dict[str, Any] | list[Any]) -> None:
    """Turns `${learner.batch}` into `${learner.global_batch_size}` in place."""
    container: Any = values
    for place, value in list(values.items() if isinstance(values, dict) else enumerate(values)):
        if isinstance(value, dict | list):
            _translate_references(value)
        elif isinstance(value, str):
            for old in (old for old in RENAMED_KEYS if f"${{{old}}}" in value):
                container[place] = container[place].replace(f"${{{old}}}", f"${{{RENAMED_KEYS[old]}}}")


def _mapping(value: Any) -> dict[str, Any]:
    """Returns `value` if it is a dict, and otherwise an empty dict. Config validation reports the wrong type later."""
    return value if isinstance(value, dict) else {}
