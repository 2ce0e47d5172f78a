"""Turns a checkpoint of format 1 into a sealed one. The old checkpoint stays where it is.

Its files are copied as bytes. Like every checkpoint, the copy is later read as tensors and plain data only.
"""

import json
import shutil
from pathlib import Path
from typing import Any

from pyarrow.fs import FileSelector, copy_files

from actors.distill.storage import RankManifest, Storage, seal
from raft_ray.storage.files import writing

_STATE = {"step", "balancer", "ranks", "zero_stage", "order", "digest"}


def newest_checkpoint(storage: Storage) -> tuple[str, dict[str, Any]] | None:
    """Returns the path and parsed `state.json` of the latest complete checkpoint in the first release's format.

    Returns None if `storage` has none.
    """
    whole = [(name, state) for name in storage.foreign() if (state := _state_if_whole(storage, name))]
    return max(whole, key=lambda found: (found[1]["step"], found[0]), default=None)


def seal_checkpoint(storage: Storage, name: str, state: dict[str, Any], key: bytes, scratch: Path) -> None:
    """Copies the old checkpoint `name` within `storage`, adding the manifests that the current format requires.

    `state` replaces its training state. The copy is assembled in the local folder `scratch`.
    """
    files, sealed = storage.filesystem, f"checkpoint_{state['step']:08d}_00000001"
    with writing(f"{storage}/{sealed}"):
        shutil.rmtree(scratch, ignore_errors=True)
        scratch.mkdir(parents=True)
        copy_files(name, str(scratch.absolute()), source_filesystem=files, use_threads=False)
        for record in [scratch / "state.json", *scratch.glob("part-*.json")]:
            record.unlink()
        # The first rank's part lists all files.
        seal(scratch, key, 0, state)
        for rank in range(1, state["ranks"]):
            (scratch / f"part-{rank}.json").write_text(RankManifest(rank, state, {}).pack(key))
        files.create_dir(sealed)
        copy_files(str(scratch.absolute()), sealed, destination_filesystem=files, use_threads=False)
        shutil.rmtree(scratch)
    storage.register(sealed, keep=1)


def _state_if_whole(storage: Storage, name: str) -> dict[str, Any] | None:
    """Returns a checkpoint's `state.json` if every rank's files are there at their recorded lengths."""

    def read(file: str) -> Any:
        with storage.filesystem.open_input_stream(f"{name}/{file}") as stream:
            return json.loads(stream.read())

    listed = storage.filesystem.get_file_info(FileSelector(name, recursive=True))
    sizes = {info.path.removeprefix(f"{name}/"): info.size for info in listed}
    try:
        state: dict[str, Any] = read("state.json")
        parts = [read(f"part-{rank}.json")["files"] for rank in range(state["ranks"])]
    except FileNotFoundError, ValueError, KeyError, TypeError:
        return None
    return state if state.keys() == _STATE and all(part.items() <= sizes.items() for part in parts) else None
