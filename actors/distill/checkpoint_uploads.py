"""Brings a rank's files of a checkpoint into the storage, in a thread beside the training.

```
 training:  DeepSpeed writes into new_folder() ── start ──> further steps ──> wait, before the next checkpoint
 thread:                                          seal ──> move or upload ──> report ──> rank 0 registers
```

On a mounted file system the folder lies inside the storage, and its files are renamed into place. For a bucket it lies
in TMPDIR, and Ray Train uploads it. The ranks' threads meet in `ray.train.report`, and use none of torch's collectives.
A rank that dies before the registration leaves the checkpoint before as the newest.
"""

import shutil
import tempfile
from collections.abc import Callable
from concurrent.futures import Future, wait
from pathlib import Path
from typing import Any

import ray.train

from actors.distill.storage import Storage, seal
from actors.runtime.daemon_calls import call_in_daemon
from raft_ray.storage.files import writing
from raft_ray.system.announce import announce
from raft_ray.system.timeline import timed

STAGING_PREFIX = "raft-ray-staging-"


class CheckpointUploads:
    """Signs and uploads one learner rank's checkpoint files in a background thread, one checkpoint at a time.

    Args:
        key: the key that seals the run's checkpoints.
        keep: the number of checkpoints that are kept.
        prefix: the beginning of the names of this run's folders in TMPDIR.
    """

    def __init__(self, storage: Storage, key: bytes, keep: int, prefix: str) -> None:
        context = ray.train.get_context()
        place = context.get_storage()
        self._mounted = Path(place.experiment_fs_path) if place.storage_filesystem.type_name == "local" else None
        self._rank = context.get_world_rank()
        self._storage = storage
        self._key = key
        self._keep = keep
        self._prefix = prefix
        self._upload: Future[None] | None = None

    def sweep(self) -> None:
        """Deletes the folders that killed ranks have left in the storage."""
        for folder in self._mounted.glob(f"{STAGING_PREFIX}*") if self._mounted else ():
            shutil.rmtree(folder, ignore_errors=True)

    def new_folder(self) -> Path:
        """Returns an empty folder that only this user can open."""
        with writing(self._mounted or tempfile.gettempdir()):
            return Path(tempfile.mkdtemp(prefix=STAGING_PREFIX if self._mounted else self._prefix, dir=self._mounted))

    def start(self, folder: Path, state: dict[str, Any], complete: Callable[[], None] | None = None) -> None:
        """Begins to upload `folder`, which is removed afterwards.

        Args:
            state: the checkpoint's `TrainingState`.
            complete: writes what the folder's files still lack. The thread calls it first.
        """
        self._upload = call_in_daemon(lambda: self._store(folder, state, complete), "checkpoint-upload")

    def wait(self, timeout: float) -> bool:
        """Returns whether the last upload ends within `timeout` seconds. Raises its error if it has failed."""
        if self._upload is not None:
            if not wait([self._upload], timeout=timeout).done:
                return False
            self._upload.result(timeout=0)
        return True

    def _store(self, folder: Path, state: dict[str, Any], complete: Callable[[], None] | None) -> None:
        step = state["step"]
        train: Any = ray.train  # Ray's annotations are those of Train v1.
        try:
            if complete:
                complete()
            with timed(f"seals checkpoint {step}"), writing(folder):
                seal(folder, self._key, self._rank, state)
            announce(f"learner-{self._rank}", "checkpoint", step)
            with timed(f"stores checkpoint {step}"), writing(f"checkpoint in {self._storage}"):
                train.report(
                    {"step": step},
                    train.Checkpoint.from_directory(folder),
                    checkpoint_dir_name=self._storage.name_of(step),
                    checkpoint_upload_fn=self._move if self._mounted else None,
                )
        finally:
            shutil.rmtree(folder, ignore_errors=True)
        if self._rank == 0:
            # Ray Train's controller commits the checkpoint once it has seen every rank's report.
            reported = train.get_all_reported_checkpoints(train.CheckpointConsistencyMode.COMMITTED)
            self._storage.register(Path(reported[-1].checkpoint.path).name, self._keep)

    def _move(self, checkpoint: ray.train.Checkpoint, name: str) -> ray.train.Checkpoint:
        assert self._mounted is not None
        source = Path(checkpoint.path)
        for file in [path for path in source.rglob("*") if path.is_file()]:
            target = self._mounted / name / file.relative_to(source)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(file, target, copy_function=shutil.copyfile)  # A mounted bucket may be unable to rename.
        return ray.train.Checkpoint.from_directory(self._mounted / name)
