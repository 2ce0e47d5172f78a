"""Stores a run's checkpoints, and seals (signs) them so that nobody without the run's key can change one unnoticed.

```
 every rank: its files ── HMAC-SHA-256 each ──> part-R.json {rank, state, files, mac over all of this}
             ── moved or uploaded ──> STORAGE/NAME/checkpoint_STEP_ID/                    all parts there: whole
 rank 0:     Ray Train has every rank's report ────> .../registered                       it was whole once
 reader:     part-R.json, its own mac ──> files ── hashed while they are copied or read ──> the same macs?
```

A large file is cut into equal segments with a MAC each, so that several threads can hash it.

The newest whole checkpoint is the one from which a driver goes on; it hands its name to the learners. A checkpoint is
whole when every rank's part is there as it was sealed. A process that dies in between leaves a folder that is not
whole, which the next start deletes. A folder that was registered and is no longer whole was damaged: that is said, and
refused where no other is left.

The key is `checkpoint.key` in the run folder, made when the run starts and readable by its owner alone. The driver and
the pipeline actor read it there, and learners ask the pipeline actor, so that it is in no argument that Ray records.

It knows nothing of what a checkpoint holds (`actors.distill.checkpoint` does).
"""

import hashlib
import hmac
import json
import logging
import os
import re
import secrets
import uuid
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from functools import cached_property
from pathlib import Path
from socket import gethostname
from typing import Any, BinaryIO

from pyarrow.fs import FileSelector, FileSystem, SubTreeFileSystem

from raft_ray.config import Config, RunConfig
from raft_ray.errors import RaftError, ResumeError, first_line
from raft_ray.runs.folders import copied_from, local_storage
from raft_ray.storage.files import write_whole, writing
from raft_ray.storage.json_files import read_json

_logger = logging.getLogger(__name__)

KEY_FILE = "checkpoint.key"
_REGISTERED = "registered"
_NAME = re.compile(r"checkpoint_\d{8,}_[0-9a-f]{8}")
"""Matches our checkpoint names. Nothing else is deleted: the folder may be a link to a user's scratch space."""
_CONTENT = {"state", "state.json", "part-0.json"}
"""Any of these makes a folder a checkpoint of some release."""
_BLOCK = 8 << 20
MAX_THREADS = 16
SEGMENT_BYTES = 2**29
"""The most bytes of a file that get one MAC when it is sealed."""
_BRING = "bring it along with the run folder, or start a new run with --run-dir: no checkpoint opens without it"


@dataclass(frozen=True)
class RankManifest:
    """The signed list of the files that one rank has written for a checkpoint."""

    rank: int
    state: dict[str, Any]
    """The training state, identical in all manifests. Its `ranks` is the number of manifests."""
    files: dict[str, tuple[int, str]]
    """Each file's size in bytes and its segments' MACs, joined by spaces, by its path in the checkpoint."""

    def pack(self, key: bytes) -> str:
        """Returns the manifest as JSON signed with `key`: the content of `part-R.json`."""
        return json.dumps({**asdict(self), "mac": self._mac(key)})

    @classmethod
    def unpack(cls, text: bytes, key: bytes) -> RankManifest | None:
        """Parses a `part-R.json`. Returns None if it is malformed or not signed with `key`."""
        try:
            value: dict[str, Any] = json.loads(text)
            mac = value.pop("mac")
            part = cls(**value)
        except ValueError, TypeError, KeyError, AttributeError:
            return None
        return part if hmac.compare_digest(ascii(mac), ascii(part._mac(key))) else None

    def _mac(self, key: bytes) -> str:
        return hmac.new(key, json.dumps(asdict(self), sort_keys=True).encode(), "sha256").hexdigest()


def make_key(run_dir: Path) -> None:
    """Creates the run's checkpoint signing key if it has none. Raises `RaftError` if it cannot be written."""
    path = run_dir / KEY_FILE
    with writing(path):
        if path.exists() and not path.stat().st_size:  # Left by a full disk.
            path.unlink()
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        except FileExistsError:
            return
        with os.fdopen(descriptor, "w") as file:
            file.write(secrets.token_hex(32) + "\n")


def read_key(run_dir: Path) -> bytes:
    """Returns the run's checkpoint signing key. Raises `RaftError` if it is missing or damaged."""
    path = run_dir / KEY_FILE
    try:
        key = bytes.fromhex(path.read_text())
    except (OSError, ValueError) as error:
        raise RaftError(f"{path}: not readable; {_BRING}") from error
    if len(key) < 32:
        raise RaftError(f"{path}: cut off; {_BRING}")
    return key


def seal(folder: Path, key: bytes, rank: int, state: dict[str, Any]) -> None:
    """Writes the signed manifest `part-R.json` for a rank's checkpoint files in `folder`, which must be complete."""

    def read(name: str, start: int, stop: int) -> str:
        with (folder / name).open("rb") as file:
            return _copy(file, start, stop, key)

    sizes = {str(path.relative_to(folder)): path.stat().st_size for path in folder.rglob("*") if path.is_file()}
    macs = _segment_macs(read, {name: (size, max(1, -(-size // SEGMENT_BYTES))) for name, size in sizes.items()})
    files = {name: (size, macs[name]) for name, size in sizes.items()}
    (folder / f"part-{rank}.json").write_text(RankManifest(rank, state, files).pack(key))


@dataclass(frozen=True)
class Storage:
    """A folder of checkpoints on any pyarrow file system. All methods raise `RaftError` where it cannot be reached."""

    path: str
    """Folder or URI, as Ray Train's `storage_path` takes it."""
    name: str
    """Folder under it, as Ray Train's `name` takes it: this run's own."""

    @staticmethod
    def name_of(step: int) -> str:
        """Returns a new checkpoint name that sorts by step, and is unique so that no abandoned process writes into
        it."""
        return f"checkpoint_{step:08d}_{uuid.uuid4().hex[:8]}"

    def recover(self, keep: int, key: bytes) -> str | None:
        """Cleans up the storage before training, and returns the newest intact checkpoint's name, or None.

        Verifies every byte of the newest checkpoint, and falls back to the previous one with a warning. Deletes all but
        the `keep` newest complete checkpoints, and Ray Train's own list so that it starts afresh.

        Raises:
            RaftError: if checkpoints were registered but none is intact.
        """
        with self._storage_errors():
            whole, registered = self._whole(key), self._registered()
            names = sorted({*whole, *registered})
            while names and (bad := self._changed(names[-1], key)):
                _logger.warning("%s/%s: %s is not what was written; the checkpoint is left out", self, names[-1], bad)
                names.pop()
            if registered and not names:
                raise RaftError(
                    f"checkpoints {', '.join(registered)} in {self}: none is whole, files are missing, cut off, "
                    "changed, or of another run or version; put them back, or start a new run with --run-dir"
                )
            if not names and (foreign := self.foreign()):
                raise ResumeError(
                    f"{self}/{foreign[-1]}: this checkpoint is incomplete or of another version of raft-ray, and the "
                    "training would begin at step 0; move it away if you want that, or go on with that version"
                )
            self._delete_all_but([name for name in names if name in whole][-keep:])
            for info in self._listed():
                if info.is_file and info.base_name.startswith("checkpoint_manager"):
                    self._files.delete_file(info.path)
            return names[-1] if names else None

    def register(self, name: str | None, keep: int) -> None:
        """Marks checkpoint `name` as complete, and deletes all but the `keep` newest marked ones. Called on rank 0."""
        with self._storage_errors():
            if name is not None:
                with self._files.open_output_stream(f"{name}/{_REGISTERED}"):
                    pass
            self._delete_all_but(self._registered()[-keep:])

    def check_shared(self) -> None:
        """Raises `RaftError` if this learner's node cannot see the files that Ray Train wrote on the driver's node.

        Otherwise the first checkpoint would fail, and the steps before it be lost.
        """
        with self._storage_errors():
            if not self._listed():
                raise RaftError(
                    f"{self}: {gethostname()}, where a learner is, does not see this folder of checkpoints; name one "
                    "that all nodes share with --run-dir or run.storage"
                )

    def steps(self) -> list[int]:
        """Returns the steps of the checkpoints marked as complete. A run may have to resume from any of them."""
        with self._storage_errors():
            return [int(name.split("_")[1]) for name in self._registered()]

    def has_any(self) -> bool:
        """Whether any checkpoint, whole or not, is there."""
        with self._storage_errors():
            return bool(self._folders())

    def foreign(self) -> list[str]:
        """Returns the checkpoint folders whose names do not follow the naming scheme of this raft-ray version."""
        with self._storage_errors():
            others = (
                info.base_name for info in self._listed() if not (info.is_file or _NAME.fullmatch(info.base_name))
            )
            named = (name for name in others if name.startswith("checkpoint_"))
            return sorted(name for name in named if _CONTENT & {info.base_name for info in self._listed(name)})

    def newest(self, key: bytes, step: int | None = None) -> str | None:
        """Returns the name of the newest complete checkpoint, or of the one at `step`, or None if there is none.

        `key` verifies the checkpoints' signed file lists. Nothing is changed, and no weights are read.
        """
        with self._storage_errors():
            names = [name for name in self._whole(key) if step is None or name.startswith(f"checkpoint_{step:08d}_")]
        return names[-1] if names else None

    def clear(self) -> None:
        """Delete the folder, if there is one, with all its checkpoints: its run has ended. A linked folder stays."""
        with self._storage_errors(), suppress(FileNotFoundError):
            self._delete_all_but(())
            if not Path(str(self)).is_symlink():
                self._files.base_fs.delete_dir(self._files.base_path)

    def state(self, name: str, key: bytes) -> dict[str, Any]:
        """Returns the training state in a checkpoint's manifest. Raises `RaftError` if its signature is invalid."""
        with self._storage_errors(name):
            part = RankManifest.unpack(self._bytes(name, "part-0.json"), key)
        if part is None:
            raise RaftError(f"checkpoint {self}/{name}: part-0.json is not what was written; put it back")
        return part.state

    def fetch(self, name: str, key: bytes, folder: Path) -> None:
        """Copies a checkpoint's signed files into `folder`, a private local folder, verifying them on the way.

        Raises:
            RaftError: if a file is missing or has changed.
        """
        with self._storage_errors(name):
            bad = self._changed(name, key, folder)
        if bad:
            raise RaftError(
                f"checkpoint {self}/{name}: {bad} is not what was written; --resume goes on from the one before it"
            )

    def __str__(self) -> str:
        return f"{self.path.rstrip('/')}/{self.name}"

    @property
    def filesystem(self) -> Any:
        """The pyarrow file system whose root is this folder."""
        return self._files

    @cached_property
    def _files(self) -> Any:
        """A pyarrow file system whose root is the run's checkpoint folder."""
        try:
            filesystem, path = FileSystem.from_uri(self.path)
        except (OSError, ValueError) as error:
            raise RaftError(
                f"run.storage={self.path}: cannot be opened ({first_line(error)}); check the URI and its credentials"
            ) from error
        return SubTreeFileSystem(f"{path.rstrip('/')}/{self.name}", filesystem)

    @contextmanager
    def _storage_errors(self, name: str | None = None) -> Iterator[None]:
        """Turns an `OSError` in the block into a `RaftError` that names the storage or checkpoint."""
        try:
            yield
        except OSError as error:
            what = f"checkpoints in {self}" if name is None else f"checkpoint {self}/{name}"
            raise RaftError(f"{what}: {first_line(error)}; check run.storage") from error

    def _changed(self, name: str, key: bytes, to: Path | None = None) -> str | None:
        """Reads a whole checkpoint, and names its missing or changed files. Returns None if it is intact.

        Args:
            to: a folder into which the files are copied while they are read.
        """
        if not (files := self._sealed(name, key)):
            return "a file"

        def read(file: str, start: int, stop: int) -> str:
            with self._files.open_input_file(f"{name}/{file}") as source:
                if to is None:
                    return _copy(source, start, stop, key)
                (to / file).parent.mkdir(parents=True, exist_ok=True)
                # The threads of a file's other segments write into it too, so it is not truncated.
                with writing(to / file), open(os.open(to / file, os.O_WRONLY | os.O_CREAT, 0o666), "wb") as target:
                    target.seek(start)
                    return _copy(source, start, stop, key, target)

        macs = _segment_macs(read, {file: (size, len(macs.split())) for file, (size, macs) in files.items()})
        return ", ".join(file for file in sorted(files) if not hmac.compare_digest(macs[file], files[file][1])) or None

    def _bytes(self, name: str, file: str) -> bytes:
        with self._files.open_input_stream(f"{name}/{file}") as stream:
            return bytes(stream.read())

    def _sealed(self, name: str, key: bytes) -> dict[str, tuple[int, str]]:
        """Returns each file's size and MAC from a checkpoint's manifests; empty if a file is missing or has another
        size.
        """
        sizes = {i.path.removeprefix(f"{name}/"): i.size for i in self._listed(name, recursive=True) if i.is_file}
        read = (RankManifest.unpack(self._bytes(name, file), key) for file in sizes if file.startswith("part-"))
        parts = [part for part in read if part]
        if not parts or any(part.state != parts[0].state for part in parts):
            return {}
        if len({part.rank for part in parts}) < parts[0].state["ranks"]:
            return {}
        files = {file: sealed for part in parts for file, sealed in part.files.items()}
        return files if all(sizes.get(file) == size for file, (size, _) in files.items()) else {}

    def _whole(self, key: bytes) -> list[str]:
        """Returns the names of the complete checkpoints, oldest first."""
        return [name for name in self._folders() if self._sealed(name, key)]

    def _registered(self) -> list[str]:
        """Returns the names of the checkpoints that were marked complete, even if damaged since, oldest first."""
        return [name for name in self._folders() if any(i.base_name == _REGISTERED for i in self._listed(name))]

    def _folders(self) -> list[str]:
        return sorted(i.base_name for i in self._listed() if not i.is_file and _NAME.fullmatch(i.base_name))

    def _listed(self, name: str = "", recursive: bool = False) -> list[Any]:
        """Lists the entries of the storage folder, or of the checkpoint `name`."""
        found: list[Any] = self._files.get_file_info(FileSelector(name, recursive=recursive, allow_not_found=True))
        return found

    def _delete_all_but(self, kept: Collection[str]) -> None:
        for name in self._folders():
            if name not in kept:
                _logger.info("%s/%s is deleted", self, name)
                self._files.delete_dir(name)


def check_storage(run: RunConfig) -> None:
    """Refuse a `run.storage` that cannot be reached from here, before anything is made. Raises `RaftError`."""
    if run.storage is not None:
        Storage(_path(run.storage), "").has_any()


def locate(config: Config, run_dir: Path) -> Storage:
    """Where the run in `run_dir` has its checkpoints: its folder `checkpoints`, or one of its own in `run.storage`.
    Runs share `run.storage`, even ones that call their folder the same on different machines: the name there is drawn
    once and kept in `storage.json` of the run folder. Raises `RaftError` where that file cannot be read, or is a copy
    of another run's: each would delete the other's checkpoints."""
    if config.run.storage is None:
        return Storage(str(run_dir), "checkpoints")
    file = run_dir / "storage.json"
    if file.exists():
        fix = 'write {"path": URI, "name": folder of this run} there again, or start a new run with --run-dir'
        kept = read_json(file, fix)
        writer = kept.pop("run", run_dir)
        # The folder is eventually deleted, so its name must be one generated below. Also, another person's run folder
        # must not send data to a bucket that the config does not name.
        drawn = kept.keys() == {"path", "name"} and re.fullmatch(r"[^/]+-[0-9a-f]{8}", str(kept["name"]))
        if not drawn or not (local_storage(str(kept["path"])) or kept["path"] == config.run.storage):
            raise RaftError(f"{file}: names no folder of a run in run.storage={config.run.storage}; {fix}")
        if other := copied_from(run_dir, writer, file.name, str(kept["name"])):
            raise RaftError(
                f"{file}: is a copy of that of {other}, which has its checkpoints in the same place; go on there, "
                "or remove its storage.json if that run is given up"
            )
        return Storage(**kept)
    name = f"{Path(config.run.dir).absolute().name}-{config.distill.method.value}-{uuid.uuid4().hex[:8]}"
    storage = Storage(_path(config.run.storage), name)
    write_whole(file, json.dumps({**asdict(storage), "run": str(run_dir.absolute())}, indent=1) + "\n")
    return storage


def _path(storage: str) -> str:
    local = local_storage(storage)
    return str(local.absolute()) if local else storage


def _copy(source: BinaryIO, start: int, stop: int, key: bytes, target: BinaryIO | None = None) -> str:
    """Reads the bytes `start` to `stop` of `source`, into `target` if there is one. Returns their HMAC-SHA-256."""
    mac = hmac.new(key, digestmod=hashlib.sha256)
    source.seek(start)
    while start < stop and (block := source.read(min(_BLOCK, stop - start))):
        mac.update(block)
        start += len(block)
        if target is not None:
            target.write(block)
    return mac.hexdigest()


def _segment_macs(read: Callable[[str, int, int], str], files: Mapping[str, tuple[int, int]]) -> dict[str, str]:
    """Returns the MACs of each file's segments, joined by spaces. They are read in threads, which release the GIL.

    Args:
        read: returns the MAC of a file's bytes from one offset to another.
        files: each file's size in bytes, and the number of its segments.
    """
    with ThreadPoolExecutor(min(MAX_THREADS, os.cpu_count() or 1)) as pool:
        calls = {
            name: [pool.submit(read, name, size * at // count, size * (at + 1) // count) for at in range(count)]
            for name, (size, count) in files.items()
        }
        try:
            return {name: " ".join(call.result() for call in segments) for name, segments in calls.items()}
        finally:
            pool.shutdown(cancel_futures=True)
