"""The model that needs no hub."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from raft_ray import models
from raft_ray.models.builtin import TINY


def test_a_model_that_is_made_the_first_time_prints_nothing_into_a_log(tmp_path: Path) -> None:
    code = f"from raft_ray.models.builtin import builtin_folder; builtin_folder({TINY!r})"
    environment = os.environ | {"RAFT_RAY_CACHE": str(tmp_path)}
    environment.pop("DS_ACCELERATOR", None)
    made = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=True)
    assert (made.stdout, made.stderr) == ("", "")


def test_a_model_that_is_there_needs_no_cache_that_this_user_may_write_to(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFT_RAY_CACHE", str(tmp_path))
    made = models.resolve(TINY)

    def refuse(*_: object, **__: object) -> None:
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr("raft_ray.models.builtin.FileLock", refuse)
    monkeypatch.setattr(os, "utime", refuse)
    assert models.resolve(TINY) == made


def test_actors_of_another_node_make_a_built_in_model_in_the_cache_of_their_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFT_RAY_CACHE", str(tmp_path / "driver"))
    name = models.settled(TINY)
    monkeypatch.setenv("RAFT_RAY_CACHE", str(tmp_path / "other"))
    assert models.resolve(name) == str(tmp_path / "other" / "models" / "tiny")
