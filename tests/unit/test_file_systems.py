"""Links, odd names, full disks, and what network file systems lack; the last by making the system's calls fail."""

import errno
import json
import os
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import datasets
import pytest
import torch
from refine_fixture import write_refine_run

from actors.distill.checkpoint import _writing
from actors.distill.storage import Storage
from raft_ray.cli.export import export_run
from raft_ray.compare.derived import derive_folder
from raft_ray.config import DataConfig
from raft_ray.data.files.sources import SUMMARY, records
from raft_ray.errors import DataError, RaftError
from raft_ray.generation.cache import CompletionStore
from raft_ray.models.locations import files_identity
from raft_ray.refine.export import export


def failing(number: int) -> Callable[..., None]:
    def fail(*_: Any, **__: Any) -> None:
        raise OSError(number, os.strerror(number))

    return fail


def data_folder(folder: Path) -> Path:
    folder.mkdir()
    (folder / "train-1.jsonl").write_text(json.dumps({"of": folder.name}))
    return folder


def read(source: Path | str) -> list[Any]:
    return [record for _, record in records(str(source), DataConfig(), "train")]


@pytest.mark.parametrize("ends", [False, True])
def test_a_users_files_beside_linked_checkpoints_stay(tmp_path: Path, ends: bool) -> None:
    scratch, own = tmp_path / "scratch", {"checkpoint_best", "checkpoint_000001"}
    for name in (*own, Storage.name_of(1)):
        (scratch / name).mkdir(parents=True)
    (scratch / "thesis.tex").touch()
    (tmp_path / "checkpoints").symlink_to(scratch)
    storage = Storage(str(tmp_path), "checkpoints")
    assert (storage.clear() if ends else storage.recover(2, b"key")) is None
    assert {path.name for path in scratch.iterdir()} == {*own, "thesis.tex"}


@pytest.mark.parametrize("pattern", ["", "*.jsonl"])
def test_a_shard_that_links_to_nothing_is_refused(tmp_path: Path, pattern: str) -> None:
    folder = data_folder(tmp_path / "rows")
    (folder / ".old").mkdir()
    for unread in ("test.csv", ".old/train.jsonl"):
        (folder / unread).symlink_to(tmp_path / "unmounted")
    assert read(folder / pattern) == [{"of": "rows"}]
    (folder / "train-2.jsonl").symlink_to(tmp_path / "unmounted")
    with pytest.raises(DataError, match=r"train-2\.jsonl is a broken symlink"):
        read(folder / pattern)


def test_linked_rows_of_an_unfinished_stage_1_are_refused(tmp_path: Path) -> None:
    run = write_refine_run(tmp_path / "run", 3)
    (run / "refine_cache.sqlite").touch()
    (run / "refined" / SUMMARY).unlink()
    (run / "refined").symlink_to((run / "refined").rename(tmp_path / "elsewhere"))
    with pytest.raises(DataError, match="stage 1 has not finished"):
        read(run / "refined")


@pytest.mark.parametrize("name", ["set[1]", "set?", "s*", "data [old]"])
def test_a_folders_name_is_no_pattern(tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    data_folder(tmp_path / "set1")
    monkeypatch.chdir(folder := data_folder(tmp_path / name))
    assert read(folder) == read(".") == read(folder / "train-1.jsonl") == [{"of": name}]
    (folder / "README.md").write_text("---\nlicense: mit\n---\n")
    with pytest.raises(DataError, match="for a pattern; rename it"):
        read(folder)


def test_weights_that_did_not_reach_the_disk_are_no_model(
    tiny_model: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "fsync", failing(errno.EDQUOT))
    with pytest.raises(OSError, match="quota"):
        derive_folder(tiny_model, tiny_model, tmp_path / "model", lambda base, *_: base)
    assert not (tmp_path / "model").exists()


def test_a_model_is_written_without_modes_and_syncs(
    tiny_model: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    derive_folder(tiny_model, tiny_model, tmp_path / "usual", lambda base, *_: base)
    monkeypatch.setattr(os, "fsync", failing(errno.EINVAL))
    monkeypatch.setattr(os, "chmod", failing(errno.EPERM))
    derive_folder(tiny_model, tiny_model, tmp_path / "model", lambda base, *_: base)
    assert files_identity(tmp_path / "model") == files_identity(tmp_path / "usual")


def test_an_export_deletes_no_file_that_it_has_mapped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run, mapped = write_refine_run(tmp_path / "run", 3), []
    monkeypatch.setattr(shutil, "rmtree", lambda *_, **__: mapped.append(Path("/proc/self/maps").read_text()))
    export(run / "refined", "jsonl", tmp_path / "out.jsonl")
    assert "out.jsonl.partial" not in mapped[-1]


@pytest.mark.parametrize("locks", [True, False])
def test_the_cache_takes_a_lock_only_where_there_are_any(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, locks: bool
) -> None:
    if not locks:
        monkeypatch.setattr("fcntl.lockf", failing(errno.ENOSYS))
    store = CompletionStore(path := tmp_path / "a #1?%20" / "cache.sqlite")
    store.put({}, {("a", "b"): 1})
    assert bool(re.search(rf" {os.getpid()} \S+:{path.stat().st_ino} ", Path("/proc/locks").read_text())) == locks
    store.close()
    assert CompletionStore(path).counts() == {("a", "b"): 1}


def test_a_checkpoint_on_a_full_disk_names_where_to_free_space(tmp_path: Path) -> None:
    with pytest.raises(RaftError, match=r"\(in TMPDIR\): cannot be written"), _writing(tmp_path):
        torch.save(torch.zeros(10_000), "/dev/full")


CARD = "---\nconfigs:\n- config_name: default\n  data_files:\n  - split: train\n    path: train-*\n---\n"


@pytest.mark.parametrize("card", ["", "---\nlicense: mit\n---\n", CARD])
@pytest.mark.parametrize("kind", ["json", "csv", "parquet"])
def test_a_folder_gives_the_rows_that_it_has_now(tmp_path: Path, card: str, kind: str) -> None:
    for parent, text in (("v1", "old"), ("v1", "new"), ("v2", "its")):
        (folder := tmp_path / parent / "rows").mkdir(parents=True, exist_ok=True)
        (folder / "README.md").write_text(card)
        getattr(datasets.Dataset.from_list([{"of": text}] * 2), f"to_{kind}")(folder / f"train-1.{kind}")
        assert read(folder) == [{"of": text}] * 2
        assert [row for _, row in records(str(folder), DataConfig(train_split="train[:1]"), "train")] == [{"of": text}]


def test_without_the_hub_no_other_commit_of_a_data_set_is_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(datasets.config, "HF_DATASETS_CACHE", tmp_path / "cache")
    monkeypatch.setattr(datasets.config, "HF_HUB_OFFLINE", True)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    made: Any = datasets.load_dataset(str(data_folder(tmp_path / "qa")), split="train")
    shutil.copytree(
        Path(made.cache_files[0]["filename"]).parent, tmp_path / f"cache/acme___qa/default/0.0.0/{'a' * 40}"
    )
    assert read(f"acme/qa@{'a' * 40}") == [{"of": "qa"}]
    with pytest.raises(DataError, match="the cache gave commit aaaa"):
        read(f"acme/qa@{'b' * 40}")


def test_nothing_is_exported_to_where_ray_deletes_it(tmp_path: Path) -> None:
    with pytest.raises(RaftError, match="which Ray deletes"):
        export_run(write_refine_run(tmp_path / "run", 3), tmp_path / "working_dir_files/job/rows.jsonl")
