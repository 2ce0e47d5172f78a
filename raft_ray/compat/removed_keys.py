"""The config keys of features that no longer exist, which stored configs still have."""

from typing import Any

_IN_REWORDINGS = "reverse questions are among the messages of distill.rewordings"
REMOVED_KEYS = {
    "data.reader": "a run stores its rows, and new runs read by today's rules",
    "distill.openings": "stage 1 writes whole sentences, and distill.target=gold trains bare answers",
    "distill.practice": _IN_REWORDINGS,
    "distill.reversals": _IN_REWORDINGS,
}
"""For each removed key or section, what takes its place."""


def without_removed_keys(stored: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    """Returns a copy of a stored config without the removed keys, also where they override a baseline's."""
    return {
        name: without_removed_keys(value, f"{prefix}{name}.") if isinstance(value, dict) else value
        for name, value in stored.items()
        if not f"{prefix}{name}".endswith(tuple(REMOVED_KEYS))
    }
