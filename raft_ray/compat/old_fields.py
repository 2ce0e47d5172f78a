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
    """Returns the output of `status --json` with renamed `queue` fields repeated under their deprecated names."""
    queue = status["queue"]
    return status | {"queue": queue | {old: queue[new] for old, new in OLD_QUEUE_FIELDS.items()}}
