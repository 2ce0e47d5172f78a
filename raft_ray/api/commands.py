"""The commands as functions. The command line calls these too, so both run the same checks.

Each function starts a local Ray and ends it again, unless `ray.init` was called or the config names a cluster.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raft_ray.api.command_configs import named_config, ready
from raft_ray.api.evaluated_models import evaluation_target, ready_evaluation
from raft_ray.api.given_rows import RowsLike, rows_source
from raft_ray.api.run_result import RunResult
from raft_ray.api.trained_runs import continuation_values
from raft_ray.api.user_errors import raising_user_errors
from raft_ray.compat.notices import warn_once
from raft_ray.config import Config

if TYPE_CHECKING:
    from raft_ray.data.run_tables import RunTables

StrPath = str | os.PathLike[str]
ConfigLike = StrPath | Config
OverridesLike = Mapping[str, Any] | Sequence[str] | None


@raising_user_errors()
def load_config(config: ConfigLike = "auto", overrides: OverridesLike = None) -> Config:
    """Returns a config whose fields may be changed before it is passed to another function.

    The arguments are those of `run`. Keys that the preset `auto` chooses still have their defaults; a key that is
    given another value is not chosen.

    Example:
        >>> load_config("raft", {"learner.lr": 1e-4}).learner.lr
        0.0001
    """
    source, keys = _source(config), override_keys(overrides)
    named_config(source, keys)  # Rejects unconfirmed security-sensitive settings of a run folder.
    return named_config(source, keys, shows=True)


@raising_user_errors()
def run(
    config: ConfigLike = "auto",
    overrides: OverridesLike = None,
    *,
    train: RowsLike | None = None,
    test: RowsLike | None = None,
    run_dir: StrPath | None = None,
    resume: bool = False,
    from_run: StrPath | RunResult | None = None,
) -> RunResult:
    """Refines the rows, trains, evaluates, and writes the report.

    Args:
        config: a preset's name, a YAML file, a run folder, or a `Config`, which is not changed.
        overrides: keys to set, as `{"learner.lr": 1e-4}` or `["learner.lr=1e-4"]`.
        train: the training rows, as a path, a list of dicts, a `datasets.Dataset` or a DataFrame.
        test: the questions on which accuracy is measured, in the same forms.
        run_dir: the run folder.
        resume: continue the run in that folder, or begin it.
        from_run: a run whose trained model learns the new rows. Its rows are rehearsed and measured, and its folder
            is not changed. The default run folder has its name with `-more` at the end.

    Raises:
        ConfigError, DataError, ModelError: if an input cannot be used.
        RaftError: if the run fails. The other three are subclasses of it.
    """
    if from_run is not None:
        keys = override_keys(overrides)
        values = continuation_values(from_run.run_dir if isinstance(from_run, RunResult) else from_run, keys)
        overrides = [*keys, *override_keys(values)]
    checked, tables = _ready("run", config, overrides, run_dir, resume, train=train, test=test)
    from actors.run import run as run_all

    run_all(checked, tables=tables)
    return RunResult(Path(checked.run.dir).absolute())


@raising_user_errors()
def prepare(
    config: ConfigLike = "auto",
    overrides: OverridesLike = None,
    *,
    train: RowsLike | None = None,
    test: RowsLike | None = None,
    run_dir: StrPath | None = None,
    resume: bool = False,
) -> RunResult:
    """Writes all examples that `run` would train on, and stops. Arguments and errors are those of `run`."""
    checked, tables = _ready("run", config, overrides, run_dir, resume, train=train, test=test)
    from actors.run import prepare as write_examples

    write_examples(checked, tables=tables)
    return RunResult(Path(checked.run.dir).absolute())


@raising_user_errors()
def refine(
    config: ConfigLike = "auto",
    overrides: OverridesLike = None,
    *,
    train: RowsLike | None = None,
    run_dir: StrPath | None = None,
    resume: bool = False,
) -> RunResult:
    """Rewrites the training answers in the model's own words (stage 1), without training.

    The path of the new rows is `RunResult.refined`. Arguments and errors are those of `run`.
    """
    checked, tables = _ready("refine", config, overrides, run_dir, resume, train=train)
    from raft_ray.documents.store import ROWS

    if not (checked.refine.enabled or tables.written or Path(checked.run.dir, ROWS).exists()):
        warn_once("refine.enabled=false: every row gets its gold answer; set refine.enabled=true to refine them")
    from actors.run import refine as refine_rows

    refine_rows(checked, tables=tables)
    return RunResult(Path(checked.run.dir).absolute())


@raising_user_errors()
def train(
    config: ConfigLike = "auto",
    overrides: OverridesLike = None,
    *,
    train: RowsLike | None = None,
    run_dir: StrPath | None = None,
    resume: bool = False,
) -> RunResult:
    """Trains the model on the given rows (stage 2), without rewriting answers first or a final evaluation.

    The path of the trained model is `RunResult.model`. Arguments and errors are those of `run`.
    """
    checked, tables = _ready("train", config, overrides, run_dir, resume, train=train)
    from actors.run import train as train_model

    train_model(checked, tables=tables)
    return RunResult(Path(checked.run.dir).absolute())


@raising_user_errors()
def compare(
    config: ConfigLike = "auto",
    overrides: OverridesLike = None,
    *,
    train: RowsLike | None = None,
    test: RowsLike | None = None,
    run_dir: StrPath | None = None,
    resume: bool = False,
) -> RunResult:
    """Trains and evaluates each of `compare.methods` on the same rows. Arguments and errors are those of `run`."""
    checked, tables = _ready("compare", config, overrides, run_dir, resume, train=train, test=test)
    from actors.compare import compare as compare_methods

    compare_methods(checked, tables=tables)
    return RunResult(Path(checked.run.dir).absolute())


@raising_user_errors()
def evaluate(
    target: ConfigLike,
    overrides: OverridesLike = None,
    *,
    test: RowsLike | None = None,
    model: StrPath | None = None,
    base: StrPath | None = None,
    run_dir: StrPath | None = None,
    resume: bool = False,
) -> RunResult:
    """Measures a model, alone or beside its base. Their scores are named `model` and `base`.

    Args:
        target: a model, an adapter, a run folder, or a config.
        model: the model to measure, if `target` is a config.
        base: the model that `target` was trained from, if `target` is a model or adapter.

    The other arguments, and the errors, are those of `run`.
    """
    places = _text(model), _text(base), _text(run_dir)
    source, keys = _source(target), override_keys(overrides)
    keys += _data_keys({"test": test}, lambda: evaluation_target(source, keys, *places)[0].run.dir)
    config, measured, original, tables = ready_evaluation(source, keys, *places, resume)
    from actors.run import evaluate_model

    evaluate_model(config, measured, base=original, tables=tables)
    return RunResult(Path(config.run.dir).absolute())


def _ready(
    command: str,
    config: ConfigLike,
    overrides: OverridesLike,
    run_dir: StrPath | None,
    resume: bool,
    **rows: RowsLike | None,
) -> tuple[Config, RunTables]:
    from raft_ray.data.run_tables import RunTables

    source, keys = _source(config), override_keys(overrides)
    keys += _data_keys(rows, lambda: named_config(source, keys, resume, _text(run_dir)).run.dir)
    tables = RunTables()
    return ready(command, source, keys, resume, _text(run_dir), tables), tables


def _source(config: ConfigLike) -> str | Config:
    return config if isinstance(config, Config) else os.fspath(config)


def override_keys(overrides: OverridesLike) -> list[str]:
    """Returns overrides as a list of `key=value` strings."""
    if isinstance(overrides, Mapping):
        return [f"{key}={json.dumps(value, ensure_ascii=False, default=str)}" for key, value in overrides.items()]
    return [overrides] if isinstance(overrides, str) else list(overrides or ())


def _data_keys(tables: Mapping[str, RowsLike | None], run_dir: Callable[[], str]) -> list[str]:
    return override_keys(
        {f"data.{split}": rows_source(rows, split, run_dir) for split, rows in tables.items() if rows is not None}
    )


def _text(path: StrPath | None) -> str | None:
    return None if path is None else os.fspath(path)
