"""Resolves `sync.backend=auto` and `sync.adapter=auto` to the way that a training tries first."""

from collections.abc import Iterator
from dataclasses import replace

from raft_ray.config import Config, SyncAdapter, SyncBackend, SyncConfig
from raft_ray.config.conflicts import conflicts


def fastest_sync(config: Config, *, continues_adapter: bool = False, on_cluster: bool = False) -> SyncConfig:
    """Returns the `sync` settings with each `auto` replaced by the fastest possible way to send weights to engines.

    Args:
        continues_adapter: the model has an adapter already, which engines cannot swap.
        on_cluster: the run has joined a cluster that its config need not name, as a submitted job has.
    """
    continues_adapter |= config.model.adapter is not None
    on_cluster |= config.run.ray_address is not None
    candidates = _candidates(config, continues_adapter, on_cluster)
    allowed = (sync for sync in candidates if not any(conflicts(replace(config, sync=sync))))
    return next(allowed, config.sync.fallback)


def _candidates(config: Config, continues_adapter: bool, on_cluster: bool) -> Iterator[SyncConfig]:
    if not (config.plan.uses_engines and config.rollout.num_gpus):  # On a CPU, a hot adapter slows every token down.
        return
    sync = config.sync
    if sync.adapter is SyncAdapter.auto and not continues_adapter:
        yield replace(sync.fallback, adapter=SyncAdapter.hot)
    # A push is of all weights.
    if sync.backend is SyncBackend.auto and config.plan.needs_rollouts and not config.plan.sends_factors:
        if not on_cluster:  # There, Ray may restart an engine where no learner is.
            yield replace(sync.fallback, backend=SyncBackend.ipc)
        yield replace(sync.fallback, backend=SyncBackend.nccl)
