"""The user's cache saves time, and nothing that happens to it fails a run."""

import os

import pytest

from raft_ray.generation.requests import Completion
from raft_ray.storage import user_cache
from raft_ray.storage.user_cache import reused


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFT_RAY_CACHE", str(tmp_path))
    monkeypatch.delenv("RAFT_RAY_REUSE")
    return tmp_path / "generations"


def text_of(key, computed):
    return reused(key, list[Completion], lambda: [Completion(computed)])[0].text


def test_an_entry_is_reused_for_its_own_key_unless_it_is_damaged_or_the_cache_is_off(folder, monkeypatch):
    assert [text_of(1, "a"), text_of(1, "b"), text_of(2, "c")] == ["a", "a", "c"]
    for entry in folder.iterdir():
        entry.write_text("[3]")
    assert [text_of(1, "d"), text_of(1, "e")] == ["d", "d"]
    monkeypatch.setenv("RAFT_RAY_REUSE", "0")
    assert text_of(1, "f") == "f"


def test_a_cache_that_cannot_be_written_is_done_without(folder):
    folder.touch()
    assert [text_of(1, "a"), text_of(1, "b")] == ["a", "b"]


def test_the_oldest_entry_makes_room(folder, monkeypatch):
    text_of(1, "a")
    (oldest,) = folder.iterdir()
    os.utime(oldest, (0, 0))
    monkeypatch.setattr(user_cache, "MAX_BYTES", oldest.stat().st_size)
    assert [text_of(2, "b"), text_of(2, "c"), oldest.exists()] == ["b", "b", False]
