"""Fields of results that were renamed: old ones are read from stored files, and written beside their successors."""

from __future__ import annotations

from typing import Any

OLD_CSV_COLUMNS = {"difference": "against.difference.mean", "p": "against.p"}
"""Columns at the end of `compare.csv`, each with the key of its value in a score of `compare.json`."""
OLD_QUEUE_FIELDS = {"set_aside": "quarantined"}
OLD_FILES = {"quarantined.jsonl": "set_aside.jsonl"}
"""Files of a training, each with its name in format 1."""
DROPPED_MESSAGE_FIELDS = ("name", "reasoning_content", "reasoning")
"""Fields of a chat's message that the first release left out, and without which the chat is still whole."""


def with_old_fields(status: dict[str, Any]) -> dict[str, Any]:
    """Returns the object of `status --json` with the old fields beside the new ones."""
    queue = status["queue"]
    return status | {"queue": queue | {old: queue[new] for old, new in OLD_QUEUE_FIELDS.items()}}


def upgrade_evaluation(evaluation: dict[str, Any]) -> None:
    """Adds, in place, the fields that an `eval.json` of format 1 lacks. They follow from those that it has."""
    methods = evaluation.get("methods")
    if not isinstance(methods, dict) or not all(map(_is_format_1, methods.values())):
        return
    from raft_ray.evaluate.ifeval import measure_against_base

    for block in methods.values():
        if block.get("ifeval"):
            block["ifeval"].setdefault("samples", 1)
        block.setdefault("truncated", {"general": block["length"]["truncated"]})
    measure_against_base(methods)


def _is_format_1(block: Any) -> bool:
    return isinstance(block, dict) and isinstance(block.get("length"), dict) and "truncated" in block["length"]
