"""The format number of a run folder, which `format.json` stores.

Releases before that file existed are told apart by the keys of their `config.yaml`.
"""

import json
from pathlib import Path
from typing import Any

from raft_ray.errors import ConfigError
from raft_ray.storage.files import write_whole
from raft_ray.storage.json_files import read_json

FORMAT = 3
FILE = "format.json"


def named_format(folder: Path) -> int | None:
    """Returns the layout version recorded in a run folder's `format.json`, or None if there is no such file.

    Raises `ConfigError` for a version that this release does not know.
    """
    if not (folder / FILE).is_file():
        return None
    number = read_json(folder / FILE, "put it back as it was").get("format")
    if type(number) is not int or not 1 <= number <= FORMAT:
        raise ConfigError(
            f"{folder}: has run folder format {number}, and this raft-ray reads formats 1 to {FORMAT}; upgrade raft-ray"
        )
    return number


def write_format(folder: Path, number: int = FORMAT) -> None:
    """Records `number` as the version of a run folder's layout, by atomically writing its `format.json`."""
    write_whole(folder / FILE, json.dumps({"format": number}) + "\n")


def config_format(stored: dict[str, Any]) -> int:
    """Infers a run folder's layout version from its parsed `config.yaml`, for a folder without `format.json`."""
    sections: list[dict[str, Any]] = [
        stored[name] if isinstance(stored.get(name), dict) else {} for name in ("learner", "data")
    ]
    learner, data = sections
    if {"batch", "workers", "tokens"} <= learner.keys():
        return 1
    # `data.turns` came together with `data.reader`, and has outlived it.
    return 3 if "turns" in data and "reader" not in data else 2


def originals(folder: Path, number: int) -> Path:
    """Returns the folder in which the migration from format `number` keeps the files that it replaces."""
    return folder / f"format-{number}"
