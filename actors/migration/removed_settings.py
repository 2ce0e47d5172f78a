"""Records in a resumed training's events which setting of today takes the place of a removed one."""

from pathlib import Path

from raft_ray.compat.notices import warn_once
from raft_ray.compat.removed_keys import describe_nearest_settings
from raft_ray.config import settings
from raft_ray.runs.records import write_event
from raft_ray.storage.json_files import read_lines


def record_nearest_settings(folder: Path) -> None:
    """Writes an event for each training in the run `folder` whose config has a removed setting, unless it has one."""
    for path in [*folder.glob("config.yaml"), *folder.glob("methods/**/config.yaml")]:
        text, training = describe_nearest_settings(settings.read(path)), path.parent
        if text and all(event.get("text") != text for _, event in read_lines(training / "events.jsonl")):
            write_event(training, "changed", "driver", "", text)
            warn_once(f"{training}: {text}")
