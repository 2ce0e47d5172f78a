"""Looks up the models that a config names: `self`, or an entry of `refine.models`."""

import os
from socket import gethostname

from raft_ray.config import Config, ModelConfig, RefineConfig, RefineModelConfig
from raft_ray.config.refine import SELF
from raft_ray.errors import ConfigError
from raft_ray.models import load_config, model_context, model_identity, source
from raft_ray.models.rope import original_length

SHARED_CONTEXT = 512
"""A request that does not depend on the table fits into this many tokens, or is made only where it has room."""


def is_local_model(refine: RefineConfig, name: str) -> bool:
    """Returns whether the named model runs on this run's own vLLM engines rather than behind an endpoint."""
    return refine.is_local(name)


def model_config(config: Config, name: str) -> ModelConfig:
    """Returns the settings for loading the answer refinement model `name`: `self` or a local one of `refine.models`.

    Other models do not inherit the original model's `trust_remote_code` or `allow_pickle`.
    """
    if name == SELF:
        return config.model
    model = config.refine.models[name]
    assert model.path is not None
    return ModelConfig(
        path=model.path,
        dtype=config.model.dtype,
        context=model.context,
        thinking=model.thinking,
        date=config.model.date,
    )


def generator_identity(config: Config, name: str, *, sampled: bool = False) -> str:
    """Returns a string that identifies a model (`self`, or a key of `refine.models`) and its settings in cache keys.

    It includes an endpoint's address, since two servers may use one name for different models.

    Args:
        sampled: as for `raft_ray.models.locations.files_identity`.
    """
    if config.refine.is_local(name):
        model = model_config(config, name)
        return local_identity(source(model), model, sampled=sampled)
    remote = config.refine.models[name]
    return f"{str(remote.base_url).rstrip('/')} {remote.model}"


def local_identity(folder: str, model: ModelConfig, *, sampled: bool = False) -> str:
    """Returns the `generator_identity` of the model in `folder`, which vLLM runs with the settings `model`."""
    thinks = " thinking" if model.thinking else ""
    return f"{model_identity(folder, sampled=sampled)} {model.dtype.value} {model_context(folder, model)}{thinks}"


def shared_identity(folder: str, model: ModelConfig) -> list[object]:
    """Identifies a model's texts in the user's cache, so that runs on tables with rows of other lengths share them."""
    context = model_context(folder, model)
    if original_length(load_config(folder, model).get_text_config()) is None:  # Otherwise it may change the logits.
        context = min(context, SHARED_CONTEXT)
    return [model_identity(folder), model.dtype.value, context, model.thinking]


def api_key(key: str, config: RefineModelConfig) -> str:
    """Reads an endpoint's API key from the environment. Raises `ConfigError`, without the key, if unset or
    malformed.
    """
    if config.api_key_env is None:
        return "none"  # openai's client insists on a key; servers that want none ignore it
    value = os.environ.get(config.api_key_env, "").strip()
    if not value:
        raise ConfigError(
            f"{key}.api_key_env: the environment variable {config.api_key_env} is not set on {gethostname()}; export "
            "it, in a cluster on every node before `ray start`"
        )
    if not (value.isascii() and value.isprintable() and " " not in value):
        raise ConfigError(f"{key}.api_key_env: {config.api_key_env} holds characters that no key has")
    return value
