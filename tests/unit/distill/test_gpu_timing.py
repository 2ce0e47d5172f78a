"""Settings that only take effect on a GPU, as far as a CPU can see them."""

from types import SimpleNamespace

import torch

from actors.distill import metrics
from raft_ray.config import ModelConfig
from raft_ray.models import load_model


def test_work_that_the_device_has_queued_counts_for_its_own_phase(monkeypatch):
    queued, done = [5.0], []
    monkeypatch.setattr(metrics, "time", SimpleNamespace(perf_counter=lambda: sum(done)))
    clock = metrics.Clock(lambda: done.append(queued.pop() if queued else 0.0))
    clock.lap("forward_backward")
    clock.lap("optimizer")

    assert clock.step_done() == {"checkpoint": 0, "forward_backward": 5, "optimizer": 0, "total": 5}


def test_a_process_that_holds_a_model_does_without_cudnn_attention(tiny_model):
    torch.backends.cuda.enable_cudnn_sdp(True)
    load_model(str(tiny_model), ModelConfig())

    assert not torch.backends.cuda.cudnn_sdp_enabled()
