"""The user's cache saves time, and nothing that happens to it fails a run."""

import json
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from scripted_writer import CAPITALS, scripted

from actors.synthesis.written_texts import writer_key
from raft_ray.generation.requests import Completion, Request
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


@pytest.mark.usefixtures("workspace")
def test_runs_with_another_context_and_batch_size_find_the_texts_that_depend_on_the_model_alone(folder, tiny_model):
    file = Path(shutil.copytree(tiny_model, "longer"), "config.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | {"max_position_embeddings": 2048}))

    def answers(text, *keys):
        synthesis = scripted(CAPITALS, lambda _: text, "model.path=./longer", *keys)
        synthesis = replace(synthesis, cache_key=writer_key(synthesis.config, synthesis.chat))
        requests = [Request([{"role": "user", "content": question}]) for question in CAPITALS]
        return [each.text for each in synthesis.ask(requests, None, temperature=0.0, limit=8, shared=True)]

    assert answers("first", "model.context=768", "refine.batch=1") == ["first"] * 2
    assert answers("second", "model.context=1024", "refine.batch=64") == ["first"] * 2
    assert answers("third", "model.context=256") == ["third"] * 2
