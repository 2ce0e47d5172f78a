"""Declares the inputs of a training and of its validation. `raft_ray.runs.stage_inputs` lists where they are stored."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raft_ray.config import Config, EvalConfig, Keep
from raft_ray.config.resume import model_settings
from raft_ray.errors import ConfigError
from raft_ray.models.loading import stretched_context
from raft_ray.models.locations import files_identity, model_identity, source
from raft_ray.runs.model_contents import changed_models
from raft_ray.storage.files import home
from raft_ray.storage.hashing import hashed

if TYPE_CHECKING:
    from raft_ray.data import Row


Inputs = dict[str, Any]
"""A stage's inputs by name."""


def training_inputs(config: Config) -> Inputs:
    """Returns the inputs that determine the model after a given number of steps, apart from its rows.

    These are the values of `model_settings`, a hash of each local model folder (whose content may change), and
    `model.context` if it selects the rotary factors (`raft_ray.models.rope`).
    """
    named = {key: attrgetter(key)(config) for key in ("model.path", "model.adapter", "teacher.path")}
    named |= {f"data.domains.{name}.teacher": domain.teacher for name, domain in config.data.domains.items()}
    folders = {key: home(name) for key, name in named.items() if name and home(name).is_dir()}
    # An adapter that is named as a model stands on the base that it names.
    identities = {
        key: files_identity(folder, sampled=True)
        if key == "model.adapter"
        else model_identity(str(folder), sampled=True)
        for key, folder in folders.items()
    }
    hashes = {f"files of {key}": identity[:12] for key, identity in identities.items()}
    return model_settings(config) | hashes | {"model.context": stretched_context(config.model)}


def selection_inputs(config: EvalConfig, validation: Sequence[Row]) -> Inputs:
    """Returns the rows of `eval.validation` if they select the final weights, by `eval.keep` or `eval.patience`."""
    if config.validation and (config.keep is Keep.best or config.patience):
        return {"files of eval.validation": [(row.messages, row.answers) for row in validation]}
    return {}


def check_same_base(settings: Mapping[str, str], config: Config, run_dir: Path, instead: str) -> None:
    """Raises `ConfigError` if the folder `model.path` holds a different model than when training began.

    Args:
        settings: the training's `Trained.settings`.
        instead: the alternative to restoring the model, for the message.
    """
    key = "files of model.path"
    is_another = key in settings and settings[key] != hashed(training_inputs(config)).get(key)
    if is_another or changed_models(run_dir, [source(config.model)]):
        raise ConfigError(
            f"model.path={config.model.path}: holds another model than the one that the run was trained on; put that "
            f"back, or {instead}"
        )
