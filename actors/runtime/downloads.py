"""Brings the weights of hub models to every node before a process waits for them: a download may take an hour, and the
start of an engine or learner has a time limit."""

import os
from collections.abc import Iterable, Iterator
from functools import partial

from actors.runtime.cluster import is_local
from actors.runtime.nodes import on_each_node
from actors.runtime.progress import Bars
from raft_ray import models
from raft_ray.config import Config, ModelConfig
from raft_ray.config.scope import Scope
from raft_ray.generation.named_models import is_local_model, model_config
from raft_ray.refine.roles import local_models
from raft_ray.system.hub import split_revision

DOWNLOAD_TIMEOUT = 86400.0
"""The timeout of a download in seconds. The hub's client gives up sooner on a stalled one."""


def models_of(config: Config, scope: Scope) -> Iterator[tuple[str, ModelConfig]]:
    """Yields the name and settings of every model that the stages in `scope` load.

    These are the original model, a separate teacher, stage 1's models, the reworder, judges and compared models.
    """
    config = scope.of(config)
    yield models.source(config.model), config.model
    others = [path for paths in config.compare.models.values() for path in paths if config.eval.enabled]
    if Scope.TRAIN in scope:
        others += [teacher.path for teacher in config.plan.teachers if teacher.path and not teacher.is_served]
    if config.eval.enabled and config.eval.base:
        others.append(config.eval.base)
    yield from ((path, config.model) for path in others)
    reworders = [config.distill.reworder] if Scope.TRAIN in scope and config.distill.rewordings else []
    for name in [*local_models(config.refine), *reworders, *(config.eval.judges if config.eval.enabled else ())]:
        if is_local_model(config.refine, name):
            model = model_config(config, name)
            yield models.source(model), model


def fetch_weights(wanted: Iterable[tuple[str, ModelConfig]], bars: Bars) -> None:
    """Downloads hub models to every node with CPUs, and to this one, which writes trained models.

    Raises:
        ModelError: if a download fails.
    """
    named = {models.base_folder(name): model for name, model in wanted}
    for name, model in named.items():
        if not os.path.isdir(name):
            _fetch(name, model, bars)


def _fetch(name: str, model: ModelConfig, bars: Bars) -> None:
    local = is_local()
    told = bars.track(f"Weights of {split_revision(name)[0]} ({'MiB' if local else 'nodes'})")
    if local:
        models.weights_folder(name, model, lambda done, total: told(done >> 20, total >> 20))
        return
    for done, nodes in on_each_node(partial(models.weights_folder, name, model), DOWNLOAD_TIMEOUT):
        told(done, nodes)
