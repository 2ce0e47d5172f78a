"""A way of weight sync that `auto` has chosen, and that fails, gives way to the object store."""

from dataclasses import replace

import pytest
from run_files import outcome, run

from actors import stage2
from raft_ray.config import SyncAdapter, SyncBackend, settings

pytestmark = pytest.mark.usefixtures("ray_cluster")


def test_a_push_that_fails_is_said_and_changes_nothing(undisturbed_run, make_config, tmp_path, monkeypatch, capsys):
    """CUDA IPC really fails on a CPU."""
    monkeypatch.setattr(stage2, "fastest_sync", lambda config, **_: replace(config.sync, backend=SyncBackend.ipc))

    folder = run(make_config(tmp_path / "run", "learner.max_steps=4", "sync.backend=auto"))

    said = capsys.readouterr().out
    assert "starts again with sync.backend=object_store sync.adapter=merged: the first push failed" in said
    assert "the learners start again" not in said
    assert outcome(folder) == outcome(undisturbed_run)
    assert settings.load(str(folder)).sync.backend is SyncBackend.auto


def test_an_adapter_that_the_engine_refuses_is_merged(make_config, tmp_path, monkeypatch, capsys):
    """vLLM serves no DoRA adapter."""
    monkeypatch.setattr(stage2, "fastest_sync", lambda config, **_: replace(config.sync, adapter=SyncAdapter.hot))
    keys = "learner.lora.rank=4", "learner.lora.dora=true", "learner.max_steps=2", "sync.adapter=auto"

    folder = run(make_config(tmp_path / "run", *keys))

    assert "sync.adapter=hot, and starts again with" in capsys.readouterr().out
    assert len(outcome(folder)["metrics"]) == 2
