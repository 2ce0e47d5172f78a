"""The ways that only large models take, forced on the tiny one: weights in parts, an export in shards, and checkpoints
in the background."""

import os
import signal

import pytest
import torch
from listener import Listener, once
from ray.util.placement_group import placement_group_table
from run_files import lines, run, without_times

from actors import stage2
from actors.distill import learner, start
from actors.distill.storage import locate
from raft_ray import models

pytestmark = pytest.mark.usefixtures("ray_cluster")


@pytest.fixture(autouse=True)
def as_if_large(monkeypatch):
    def train_loop(arguments):
        from actors.engine import weight_sync

        weight_sync.PACKED_BYTES = 2**16
        learner.train_loop(arguments)

    monkeypatch.setattr(start, "train_loop", train_loop)
    monkeypatch.setattr(stage2, "checkpoint_bytes", lambda *_: 2**35)


def test_steps_go_on_during_an_upload_and_a_death_in_it_changes_nothing(
    undisturbed_run, make_config, tmp_path, socket_path
):
    def kill_after_further_steps(said):
        listener.hears("backward", step=3)
        os.kill(said["pid"], signal.SIGKILL)

    config = make_config(tmp_path / "run", "learner.max_steps=4", "learner.checkpoint_every=2")
    listener = Listener(socket_path, once("learner-0", "checkpoint", 2), kill_after_further_steps, side_by_side=True)
    with listener:
        folder = run(config)

    assert len(listener.killed) == 1
    assert locate(config, folder).steps() == [2, 4]
    assert not list((folder / "checkpoints").glob("raft-ray-*"))
    assert len(list((folder / "model").glob("model-*-of-*.safetensors"))) > 2
    ours, theirs = (without_times(lines(each / "metrics.jsonl")) for each in (folder, undisturbed_run))
    assert ours == theirs
    ours, theirs = (models.load_model(str(each / "model"), config.model) for each in (folder, undisturbed_run))
    torch.testing.assert_close(ours.state_dict(), theirs.state_dict(), rtol=0, atol=0)


def test_sharded_learners_are_packed_before_engines_start_and_export_together(make_config, tmp_path, socket_path):
    placed = []

    def look(_):
        groups = placement_group_table().values()
        placed.extend((each["strategy"], len(each["bundles"])) for each in groups if each["state"] == "CREATED")

    keys = "learner.num_workers=2", "learner.zero_stage=3", "learner.max_steps=2", "learner.checkpoint_every=1"
    config = make_config(tmp_path / "run", *keys)
    with Listener(socket_path, once("pipeline", "prepare"), look):
        folder = run(config)

    assert ("PACK", 2) in placed
    assert locate(config, folder).steps() == [1, 2]
    assert models.load_model(str(folder / "model"), config.model).lm_head.weight.shape == (512, 64)
