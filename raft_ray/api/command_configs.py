"""Loads the config of a command, and runs the checks that need no cluster."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING

from raft_ray.checks import check
from raft_ray.compat.notices import warn_once
from raft_ray.config import CompareConfig, Config, DataConfig, settings
from raft_ray.config.keys import assigned
from raft_ray.config.references import leaves, shown
from raft_ray.config.resume import check_repeated
from raft_ray.config.scope import Scope
from raft_ray.config.settings import names
from raft_ray.config.training_plan import is_url
from raft_ray.errors import ConfigError
from raft_ray.evaluate.task_names import is_task_file
from raft_ray.runs.folders import check_kind, check_run_dir, is_new
from raft_ray.runs.trackers import check_trackers

if TYPE_CHECKING:
    from raft_ray.data.run_tables import RunTables


def named_config(
    config: str | Config,
    overrides: list[str] | None,
    resume: bool = False,
    run_dir: str | None = None,
    *,
    shows: bool = False,
) -> Config:
    """Loads a command's config from a preset, YAML file, run folder or `Config`, and applies the overrides.

    Args:
        shows: return the config as written, for display, without the checks on run folders.
    """
    run = None
    if isinstance(config, str):
        if "=" in config and not Path(config).exists():
            raise ConfigError(f"{config}: name a preset or YAML file before the overrides, such as demo {config}")
        config = os.path.expanduser(config)
        run = config if (Path(config) / "config.yaml").is_file() else None
    # A run may have been moved or copied, and resumed, since its config was written.
    keys = [f"run.dir={run}", "run.resume=false"] * (run is not None) + (overrides or [])
    keys += [f"run.dir={run_dir}"] * (run_dir is not None) + ["run.resume=true"] * resume
    if shows:
        return settings.as_written(config, keys)
    loaded = settings.load(config, keys)
    if run is not None:
        # A user who resumes their own run has already consented to its settings.
        if not loaded.run.resume or Path(run, "config.yaml").stat().st_uid != os.getuid():
            _check_sensitive_settings(run, loaded, keys)
        _check_files(Path(os.path.abspath(run)), loaded, keys)
    return loaded


def _check_sensitive_settings(run: str, config: Config, overrides: list[str]) -> None:
    """Raises `ConfigError` for security-sensitive settings in a run folder's config, unless `overrides` repeat them.

    The folder may be someone else's, and these settings run code or send data with this user's rights and secrets.
    """
    # A judge's name may stand in a row of a comparison or in its grid, or come from a reference to another key.
    for path, value in leaves(shown(config)):
        key = ".".join(part for part in path if isinstance(part, str))
        if key.endswith("refine.judges") and re.search(r"[:$]", str(value)):
            key = "compare.grid" if key.startswith("compare.grid.") else key
            if not names(overrides, key):
                raise ConfigError(
                    f"{run}/config.yaml: {key} imports Python code ({value}), and a run folder may be another "
                    f"person's; if you want that, repeat {key} as an override"
                )
    for path, value in leaves(shown(config)):
        key = ".".join(map(str, path))
        does = {
            "trust_remote_code": value and "runs Python code of model folders",
            "allow_pickle": value and "opens weights that can run code",
            "ray_address": value not in (None, "auto") and "is sent your Ray token",
            "storage": "://" in str(config.run.storage) and "is sent your checkpoints",
            "base_url": value and "is sent your rows, and what the config names of your environment",
        }.get("base_url" if path[-1] in ("path", "teacher") and is_url(value) else str(path[-1]))
        if key.startswith("eval.tasks.") and is_task_file(value):
            key, value, does = "eval.tasks", config.eval.tasks, "names a task file, which can run Python code"
        if does and not names(overrides, key):
            raise ConfigError(
                f"{run}/config.yaml: {assigned(key, value)} {does}, and a run folder may be another person's; if you "
                f"want that, add {assigned(key, value)}"
            )


def _check_files(run: Path, config: Config, overrides: list[str]) -> None:
    """Raises `ConfigError` if a run's relative model or data path refers to a different file than when it started.

    This happens in another working directory. Keys that `overrides` set are not checked.
    """
    below = Path(str((settings.read(run / "config.yaml").get("run") or {}).get("dir")))
    if below.is_absolute() or run.parts[-len(below.parts) :] != below.parts:
        return  # Where it was started is not known.
    started = run.parents[len(below.parts) - 1]
    for key in ("model.path", "model.adapter", "teacher.path", "data.test", "data.train"):
        value = None if names(overrides, key) else attrgetter(key)(config)
        for name in value if isinstance(value, list) else [value] if value else []:
            theirs, ours = started / name, Path(name)
            if theirs.exists() and ours.exists() and not theirs.samefile(ours):
                raise ConfigError(
                    f"{run}/config.yaml: {assigned(key, value)} is another file here than in {started}, where that run "
                    f"was started; go there, or name the one that you mean with {key}=FILE"
                )


def ready(
    command: str,
    config: str | Config,
    overrides: list[str] | None,
    resume: bool,
    run_dir: str | None,
    tables: RunTables | None = None,
) -> Config:
    """Loads a command's config, has any documents' rows written, gives the config its final values, and checks those.

    Ray is started only for documents, but except for a comparison the workers' fork server may be. The model and the
    rows are checked afterwards, by `raft_ray.checks.preflight`.

    Args:
        tables: receives the tables that were read to choose the keys of `run.auto`.

    Raises:
        RaftError: if the config, or an input that settling reads, cannot be used.
    """
    from actors.question_stage import write_questions
    from actors.settle import final_config

    overrides = overrides or []
    loaded = named_config(config, overrides, resume, run_dir)
    scope = _command_scope(command, loaded.compare)

    # These mistakes are refused before the choices, which take time.
    _check_overrides(command, loaded, overrides)
    lost = command == "run" and _skipped_baseline_notice(settings.as_written(config, overrides))
    if lost and names(overrides, "run.baselines"):
        raise ConfigError(lost)
    if Scope.TRAIN in scope:
        check_trackers(loaded.run.trackers)

    loaded, tables = write_questions(loaded, scope, tables, overrides)
    loaded = final_config(loaded, scope, overrides, tables=tables, compares=command == "compare")
    _check_settled(command, config, loaded, scope, overrides)
    if lost:
        print(lost)
    if command != "compare":  # A comparison's trainings have settings of their own.
        from actors.runtime.forks import fork_server

        # Start it early, so that its imports run in parallel with this process's imports.
        fork_server.start_for(loaded)
    return loaded


def _command_scope(command: str, config: CompareConfig) -> Scope:
    """Returns the stages (answer rewriting, training, evaluation) that the CLI command `command` runs."""
    if command == "compare" and not config.methods:  # It compares existing models.
        return Scope.EVALUATE
    return {"refine": Scope.REFINE, "train": Scope.TRAIN}.get(command, Scope.ALL)


def _check_overrides(command: str, config: Config, overrides: list[str]) -> None:
    """Warns about overrides that the command ignores, and refuses those that `compare.grid` would replace."""
    compares = command == "compare"
    # Presets may set both keys, so only warn about the user's own overrides.
    for key in overrides if command != "refine" else ():
        for own, reader in (("run.baselines", "run"), ("compare", "compare")):
            if names([key], own) and command != reader and not key.endswith("=[]"):
                instead = "name rows in compare.methods" if compares else "leave it out"
                warn_once(f"{key}: is for `raft-ray {reader}` alone, and has no effect here; {instead}")
    if compares and config.eval.base:
        warn_once("eval.base: a comparison measures every model against model.path; leave the key out")
    for key in config.compare.grid if compares else ():
        if names(overrides, key):
            raise ConfigError(f"{key}: compare.grid names its values; set them there, or add compare.grid={{}}")


def _check_settled(command: str, file: str | Config, config: Config, scope: Scope, overrides: list[str]) -> None:
    """Checks the final values of a config that was loaded from `file`, by themselves and against its run folder."""
    folder = Path(config.run.dir)
    check(config, scope)
    if scope is Scope.ALL and config.eval.enabled and not (config.run.resume and not is_new(folder)):
        _check_questions(file, config.data, overrides)
    check_run_dir(config)
    if command != "refine" and config.run.resume:
        check_kind(folder, compares=command == "compare")
    if scope.of(config).eval.enabled:
        check_repeated(config, overrides)


def _skipped_baseline_notice(config: Config) -> str | None:
    """Returns a notice if a baseline is skipped because the run trains a variant of the same method, otherwise None."""
    method, named = config.distill.method.key, replace(config, distill=settings.as_named(config.distill))
    own, usual = (replace(each.distill, target=each.target) for each in (config, named))
    if method in config.run.baselines and own != usual:
        return (
            f"run.baselines: {method} is distill.method as well, and a run trains it once; to have it beside this "
            "variant, use `raft-ray compare` with compare.overrides"
        )
    return None


def _check_questions(file: str | Config, config: DataConfig, overrides: list[str]) -> None:
    """Warns if a preset's built-in test set is from a different domain than the training data.

    There is no warning if the user's own `file` or `overrides` set `data.test`.
    """
    asked, *trained = (source.split(":")[:2] for source in (str(config.test), *config.sources))
    own = isinstance(file, Config) or (Path(file).is_file() and "test" in (settings.read(Path(file)).get("data") or {}))
    if asked[0] == "domain" and asked not in trained and not (own or names(overrides, "data.test")):
        key = assigned("data.test", config.test)
        warn_once(
            f"{key}: the built-in test set may not match {assigned('data.train', config.train)}; set "
            f"data.test=FILE, data.test=null for no questions, or add {key} if you mean these"
        )
