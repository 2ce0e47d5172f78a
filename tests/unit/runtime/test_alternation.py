"""Where sampling and training alternate, so that the engine samples all admitted steps in one call."""

import pytest

from actors.runtime import cluster
from raft_ray.config import settings


@pytest.mark.parametrize(
    ("keys", "alternates"),
    [
        ([], True),
        (["sync.max_staleness=0"], False),
        (["rollout.actors=2"], False),
        (["rollout.num_gpus=0.6", "learner.num_gpus=1"], False),
        (["rollout.num_gpus=1", "learner.num_gpus=1"], False),
    ],
)
def test_an_engine_alternates_with_the_learner_whose_gpu_it_shares(monkeypatch, keys, alternates):
    monkeypatch.setattr(cluster.ray, "is_initialized", lambda: True)
    monkeypatch.setattr(cluster, "is_local", lambda: True)

    assert cluster.samples_in_bursts(settings.load("single_gpu", ["sync.max_staleness=7", *keys]).plan) == alternates
