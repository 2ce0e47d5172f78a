"""Fetches `refine.fallback_model` once the original model has failed stage 1's trial."""

from dataclasses import replace

from actors.runtime.downloads import fetch_weights
from actors.runtime.progress import Bars
from actors.runtime.terminal import tell
from raft_ray import models
from raft_ray.config import Config
from raft_ray.config.refine import FALLBACK
from raft_ray.errors import RaftError
from raft_ray.generation.named_models import model_config
from raft_ray.refine.roles import with_fallback_rewriter


def fetch_fallback(config: Config, bars: Bars, why: str) -> Config | None:
    """Announces and downloads `refine.fallback_model`, and returns the config in which it rewrites.

    Returns None, with a notice, if the model cannot be had.

    Args:
        why: the beginning of the notice, which says how the rewriter did in the trial.
    """
    name = config.refine.fallback_model
    tell([f"{why}, so {name} is tried, and downloaded if necessary; refine.fallback_model=null refuses that"])
    fallback = with_fallback_rewriter(config)
    model = model_config(fallback, FALLBACK)
    try:
        models.check_weights(models.source(model), model)
        # A model with a shorter context refuses the usual one.
        longest = models.model_context(models.source(model), replace(model, context=None))
        fallback.refine.models[FALLBACK].context = min(longest, model.context or longest)
        fetch_weights([(models.source(model), model)], bars)
    except RaftError as error:
        problem = str(error).removeprefix(f"model.path={name}: ")
        tell([f"refine.fallback_model={name}: cannot be used, so more rows keep their gold answers: {problem}"])
        return None
    return fallback
