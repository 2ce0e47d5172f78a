"""Opens a run folder that has a trained model, in order to talk to that model or to teach it more."""

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from raft_ray.config import Config, OnBadRow, settings
from raft_ray.config.references import shown
from raft_ray.errors import ConfigError, DataError, ModelError
from raft_ray.runs.folders import check_one_training
from raft_ray.storage.files import exists
from raft_ray.system.hub import COMMIT

SYSTEM_SAMPLE_ROWS = 256
"""The rows that are read to find the system prompt of a run that has not stored it."""
CONVERSATION_CONTEXT = 4096
"""The tokens of a served conversation. A run's own context often has room for only one question and its answer."""


@dataclass(frozen=True)
class TrainedRun:
    """A run folder and its stored config."""

    folder: Path
    config: Config

    @property
    def model(self) -> Path:
        return self.folder / "model"

    @property
    def base(self) -> str:
        """The model before any fine-tuning. For a run that continues others, it is the base of the first."""
        from raft_ray import models

        return self.config.eval.base or models.source(self.config.model)

    def for_conversations(self, overrides: Sequence[str] = ()) -> TrainedRun:
        """Returns the run with a context that holds a conversation, unless `overrides` set `model.context`.

        The context stays within the length up to which the model computes as it did in the training.
        """
        from raft_ray import models

        model = self.config.model
        if model.context is None or model.context >= CONVERSATION_CONTEXT:
            return self
        if settings.names(list(overrides), "model.context"):
            return self
        with suppress(ModelError):  # The model's config states no limit.
            limit = models.model_context(str(self.model), replace(model, context=None))
            model = replace(model, context=max(model.context, min(CONVERSATION_CONTEXT, limit)))
        return replace(self, config=replace(self.config, model=model))

    def system_prompt(self, overrides: Sequence[str] = ()) -> str | None:
        """Returns the system prompt that most of the training rows had. Raises `ConfigError`.

        Args:
            overrides: those with which the run was opened. If they set `data.system`, that is the system prompt.
        """
        from raft_ray.data import read_table
        from raft_ray.data.tables.examples import system_prompt
        from raft_ray.data.taught_rows import FILE, SYSTEM_FILE, shared_system_prompt

        if settings.names(list(overrides), "data.system"):
            return system_prompt(self.config.data)
        data = replace(self.config.data, limit=SYSTEM_SAMPLE_ROWS, on_bad_row=OnBadRow.skip)
        file = self.folder / SYSTEM_FILE
        if file.is_symlink():  # In another person's run, it could lead to any file of this user.
            raise ConfigError(f"{file}: is a link to {file.readlink()}; put a copy there")
        if file.is_file():
            return file.read_bytes().decode(errors="replace")
        if (self.folder / FILE).exists():
            return None
        with suppress(DataError):  # The table may be gone.
            return shared_system_prompt(list(read_table(data.train, data, split="train")))
        return system_prompt(data)


def open_run(run: str | os.PathLike[str], overrides: Sequence[str] = ()) -> TrainedRun:
    """Returns the run in the folder `run`, which may also be named by its model's folder. Nothing is written.

    The folder may be another person's, so only `overrides` can allow a model's own code or pickled weights.

    Raises:
        ConfigError: if there is no such run, or it has no trained model.
    """
    folder = Path(os.path.abspath(os.path.expanduser(run)))
    if folder.name == "model" and not (folder / "config.yaml").is_file():
        folder = folder.parent
    if not exists(folder / "config.yaml"):
        raise ConfigError(f"{run}: is not the folder of a run; name the folder that holds config.yaml and model/")
    if not (folder / "model").is_dir():
        check_one_training(folder)
        fix = f"finish it with `raft-ray run {run} --resume`"
        if (folder / "adapter").is_dir():
            fix = f"write it with `raft-ray export {run} {folder / 'model'} --format merged`"
        raise ConfigError(f"{run}: has no trained model; {fix}")
    keys = [f"run.dir={folder}", "model.trust_remote_code=false", "model.allow_pickle=false", *overrides]
    config = settings.load(str(folder), keys)
    from actors.migration import restore_thinking

    restore_thinking(config, folder, keys)
    return TrainedRun(folder, config)


def continuation_values(run: str | os.PathLike[str], overrides: list[str]) -> dict[str, Any]:
    """Returns the config values with which a new run continues `run`. They apply after `overrides`.

    The run folder, the system prompt and the like are left out if `overrides` set them. `model.path` may repeat the
    first run's base, so that a user can add `--from` to the earlier command.

    Raises:
        ConfigError: as `open_run` does, and if `overrides` name another model.
    """
    from raft_ray.data.taught_rows import SYSTEM_FILE
    from raft_ray.models.locations import source, whole_path

    earlier = open_run(run)
    named = settings.as_written("raft", [each for each in overrides if settings.names([each], "model")]).model
    names_model = settings.names(overrides, "model.path") or named.adapter
    own_models = {whole_path(COMMIT.sub("", name)) for name in (earlier.base, str(earlier.model))}
    if names_model and whole_path(COMMIT.sub("", source(named))) not in own_models:
        raise ConfigError(f"model.path: --from {run} trains that run's model; leave one of them out")
    values: dict[str, Any] = {
        "run.dir": f"{earlier.folder}-more",
        "model.thinking": earlier.config.model.thinking,
        "eval.base": whole_path(shown(earlier.base)),
    }
    if system := earlier.system_prompt():
        file = earlier.folder / SYSTEM_FILE
        values["data.system"] = file if file.is_file() else system.replace("${", r"\${")
    return {key: value for key, value in values.items() if not settings.names(overrides, key)} | {
        "run.earlier": earlier.folder,
        "model.path": earlier.model,
        "model.adapter": None,
        "model.revision": None,
    }
