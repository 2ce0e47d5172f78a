"""Finds the model, the base and the settings that the arguments of an evaluation name."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from raft_ray.api.command_configs import named_config
from raft_ray.checks import check
from raft_ray.config import Config
from raft_ray.config.references import at_commit
from raft_ray.config.resume import check_repeated
from raft_ray.config.scope import Scope
from raft_ray.config.settings import configs_dir, names
from raft_ray.errors import ConfigError
from raft_ray.runs.folders import check_one_training, check_run_dir
from raft_ray.storage.open_evaluation import awaited_models

if TYPE_CHECKING:
    from raft_ray.data.run_tables import RunTables

PRESET = configs_dir() / "raft.yaml"
"""The preset for evaluating a model without a config. It is a full path, since `raft` may be a local run folder."""


def ready_evaluation(
    target: str | Config, overrides: list[str], model: str | None, base: str | None, run_dir: str | None, resume: bool
) -> tuple[Config, str, str | None, RunTables]:
    """Returns the checked config, the model to measure, its base if that is known, and the tables.

    Raises `RaftError`.
    """
    from actors.settle import final_config
    from raft_ray.data.run_tables import RunTables

    config, named, has_base = evaluation_target(target, overrides, model, base, run_dir)
    config.run.resume |= resume
    tables = RunTables(named=frozenset(key for key in ("data.train", "data.test") if names(overrides, key)))
    if isinstance(target, str):
        from actors.migration import restore_thinking

        restore_thinking(config, Path(target), overrides)
        tables.evaluated_run = Path(target) if Path(target, "config.yaml").is_file() else None
    config = final_config(config, Scope.EVALUATE, overrides, tables=tables)
    check(config, Scope.EVALUATE)
    check_run_dir(config)
    check_repeated(config, overrides)
    from raft_ray import models
    from raft_ray.runs.trained import read_trained
    from raft_ray.runs.training_inputs import check_same_base

    original = measured = models.source(config.model)
    if named:
        measured = models.given(at_commit(named, "model"), config.model)
        models.check_weights(measured, config.model)
        models.load_chat(measured, config.model)
        # The base that a run's config names may have been trained on since.
        if not (base or model or names(overrides, "model.path")) and (made := read_trained(Path(named))):
            instead = "name the base to measure against with model.path=FOLDER"
            check_same_base(made.settings, config, Path(named).parent, instead)
    if config.eval.base and not names(overrides, "model.path"):
        return config, measured, config.eval.base, tables
    return config, measured, original if has_base else None, tables


def evaluation_target(
    target: str | Config, overrides: list[str], model: str | None, base: str | None, run_dir: str | None
) -> tuple[Config, str | None, bool]:
    """Interprets the arguments of `raft-ray eval`.

    Returns:
        The config, the model to evaluate (None for the config's own model), and whether the config's model is its base.

    Raises:
        ConfigError: if an option does not apply to this kind of `target`.
    """
    if isinstance(target, Config):
        return _evaluation_config(target, overrides, base, run_dir), model, True
    path = Path(target)
    if path.is_dir():
        is_model = any((path / name).is_file() for name in ("config.json", "adapter_config.json"))
        if not is_model and not (path / "config.yaml").is_file():
            raise ConfigError(
                f"{target}: holds no model (config.json), adapter (adapter_config.json) or run (config.yaml)"
            )
    else:  # A built-in name, or one of the hub, which has a slash.
        named = target.startswith("random:") or target.count("/") == 1
        is_model = named and not path.exists() and path.suffix not in (".yaml", ".yml")
    if is_model:
        if model is not None:
            raise ConfigError(
                f"--model {model}: goes with a config, and {target} is a model itself; leave one of them out"
            )
        if names(overrides, "model.path"):
            raise ConfigError(f"model.path: would be measured in place of {target}; name a model's base with --base")
        whole = os.path.abspath(target.replace(":", "/"))
        folder = f"runs/eval-{os.path.basename(whole) or 'model'}"
        if Path(whole) in (Path.cwd(), *Path.cwd().parents):  # Not into the model's own folder.
            folder = f"{whole}-eval"
        keys = [f"model.path={base or target}", f"run.dir={folder}", *overrides]
        return named_config(str(PRESET), keys, run_dir=run_dir), base and target, base is not None
    config = _evaluation_config(target, overrides, base, run_dir)
    trained = str(path / "model") if path.is_dir() else None
    if trained and model is None and not Path(trained).is_dir():
        check_one_training(path)
        if awaited_models(path) or (path / "eval.json").exists():
            raise ConfigError(f"{target}: holds an evaluation, but no model; repeat its command with --resume")
        raise ConfigError(f"{target}: has no trained model; finish that run with --resume, or name one with --model")
    return config, model or trained, True


def _evaluation_config(target: str | Config, overrides: list[str], base: str | None, run_dir: str | None) -> Config:
    if base is not None:
        name = target if isinstance(target, str) else "the target"
        raise ConfigError(f"--base {base}: goes with a model, and {name} is a config; set model.path={base}")
    config = named_config(target, overrides, run_dir=run_dir)
    if run_dir is None and not names(overrides, "run.dir"):
        # Beside the run folder: a run's own eval.json compares all of its methods, and must not be overwritten.
        run = Path(config.run.dir)
        # `.` and `..` have no name of their own.
        config.run.dir = f"{run if run.name.strip('.') else os.path.abspath(run)}-eval"
    return config
