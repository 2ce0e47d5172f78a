"""Writes the files of `torch.save` with several threads, a piece of a tensor at a time.

`torch.save` copies each whole storage from the GPU into new host memory, and then writes it, all in one thread. An
optimizer's state has three storages of 12 GB at 3B parameters. Here `torch.save` writes a file with holes for the
storages, and threads fill them a piece at a time. `torch.load` reads the result as usual.
"""

import ctypes
import io
import os
import pickle
import struct
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import torch
from torch import Tensor
from torch.utils.serialization import config as serialization

from raft_ray.system.machine import cores

PIECE_BYTES = 2**25
MAX_THREADS = 8
_LOCAL_HEADER = struct.Struct("<26xHH")
"""The fixed part of a zip entry's local header, which ends with the lengths of the two fields that follow it."""


class _Piece(NamedTuple):
    path: str
    offset: int
    data: Tensor
    """The bytes, as a view of the storage on its device."""


class TensorFiles:
    """A set of `torch.save` files. They are incomplete, and their tensors must not change, until `fill` has returned.

    Example:
        files = TensorFiles()
        files.save(model.state_dict(), "model.pt")
        files.fill()
    """

    def __init__(self) -> None:
        self._pieces: list[_Piece] = []

    def save(self, state_dict: Any, path: str | os.PathLike[str]) -> None:
        """Writes everything of `state_dict` but its tensors' values, or all of it to a mounted bucket.

        Raises as `torch.save` does.
        """
        leaves_holes = not _is_on_fuse(Path(path))
        # A checkpoint's seal covers every byte, and `torch.load` never reads the zip format's own checksums.
        with (
            serialization.patch({"save.compute_crc32": False}),  # type: ignore[attr-defined]
            torch.serialization.skip_data() if leaves_holes else nullcontext(),
        ):
            torch.save(state_dict, path)
        if not leaves_holes:
            return
        storages = _storages_of(state_dict)
        holes = _holes(path)
        if [size for _, size in holes] != [storage.nbytes() for storage in storages]:
            raise RuntimeError(f"{path}: torch.save has laid out other storages than those that were pickled")
        for storage, (offset, size) in zip(storages, holes, strict=True):
            data = torch.empty(0, dtype=torch.uint8, device=storage.device).set_(storage)
            starts = range(0, size, PIECE_BYTES)
            self._pieces += [_Piece(os.fspath(path), offset + at, data[at : at + PIECE_BYTES]) for at in starts]
        for device in {storage.device for storage in storages if storage.device.type == "cuda"}:
            torch.cuda.synchronize(device)  # The threads do not wait for this one's streams.

    def fill(self) -> None:
        """Writes the tensors' values into all files. Raises `OSError`."""
        pieces, self._pieces = self._pieces, []
        with ExitStack() as stack:
            files = {path: stack.enter_context(open(path, "r+b")).fileno() for path in {each.path for each in pieces}}
            pool = stack.enter_context(ThreadPoolExecutor(min(MAX_THREADS, cores())))
            for _ in pool.map(partial(self._write, files), pieces):
                pass

    def _write(self, files: dict[str, int], piece: _Piece) -> None:
        data = piece.data.cpu()
        # `numpy()` would forbid resizing the storage, which a learner does when it takes turns with an engine.
        view = memoryview((ctypes.c_char * len(data)).from_address(data.data_ptr()))
        done = 0
        while done < len(view):
            done += os.pwrite(files[piece.path], view[done:], piece.offset + done)


def _is_on_fuse(path: Path) -> bool:
    """Returns whether `path` is on a FUSE file system. A mounted bucket takes a file only once, from start to end."""
    kinds = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    kind = next((kinds[folder] for folder in path.resolve().parents if folder in kinds), "")
    return kind.startswith("fuse")


def _storages_of(state: Any) -> list[torch.UntypedStorage]:
    """Returns the distinct storages in `state`, in the order in which `torch.save` numbers them."""
    found: dict[int, torch.UntypedStorage] = {}

    class Finder(pickle.Pickler):
        def persistent_id(self, value: Any) -> int | None:
            if not torch.is_storage(value):
                return None
            storage: Any = getattr(value, "_untyped_storage", value)
            found.setdefault(storage._cdata, storage)
            return 0

    Finder(io.BytesIO(), torch.serialization.DEFAULT_PROTOCOL).dump(state)
    return list(found.values())


def _holes(path: str | os.PathLike[str]) -> list[tuple[int, int]]:
    """Returns the offset and the size in bytes of each storage in a file of `torch.save`, in their order."""
    holes = []
    with open(path, "rb") as file, zipfile.ZipFile(file) as archive:
        for entry in archive.infolist():
            if entry.filename.split("/")[-2:-1] == ["data"] and entry.filename.rpartition("/")[2].isdigit():
                file.seek(entry.header_offset)
                lengths = _LOCAL_HEADER.unpack(file.read(_LOCAL_HEADER.size))
                holes.append((entry.header_offset + _LOCAL_HEADER.size + sum(lengths), entry.file_size))
    return holes
