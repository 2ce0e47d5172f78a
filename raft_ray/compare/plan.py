"""Plans a comparison's trainings and their configs, and checks the models that were trained elsewhere.

Reads configs, tokenizers and headers of weight files, never a tensor.
"""

import copy
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path
from typing import Any

from raft_ray import models
from raft_ray.checks import SHARED, check
from raft_ray.compat.notices import warn_once
from raft_ray.config import CompareConfig, Config, Method, settings
from raft_ray.config.keys import assigned
from raft_ray.config.streams import METHOD_KEYS
from raft_ray.config.usage import unused
from raft_ray.errors import ConfigError, ModelError
from raft_ray.evaluate.comparison import BASE, REFERENCE
from raft_ray.evaluate.points import ONLY
from raft_ray.models.weight_files import matched_files
from raft_ray.report.inputs import at

FAPM, WISE = "fapm", "wise"
DERIVED = {FAPM: "prunes", WISE: "interpolates"}
"""The rows that are derived from another row's model without training, each with its verb for messages."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_POINT = re.compile(r"[\w .,+=()\[\]-]*")


_VARIANTS = (
    "distill.target",
    "distill.loss",
    "distill.off_policy",
    "distill.rehearsal.rows",
    "distill.neighbours.rows",
    "distill.pool.rows",
    "distill.damping.rank",
    "distill.streams",
)
"""Config keys that turn a method into a different method."""

_SHARED = tuple(section for section in SHARED if section != "refine")
"""Sections in which rows cannot differ. Stage 1 may: a row that changes it gets refined rows of its own."""


@dataclass(frozen=True)
class Training:
    """One model of a comparison: a compared method (`row`) with one hyperparameter setting (`point`) and one seed."""

    root: Path
    """The run folder of the comparison."""
    row: str
    point: str
    """The name of the grid point, such as `lr=0.0001,max_steps=64` or `alpha=0.5`. It is empty without a grid."""
    seed: int
    config: Config | None = None
    """None for a derived or given row, which trains nothing."""
    refines: bool = False
    """Whether this row runs its own stage 1 instead of sharing the comparison's."""
    source: Training | None = None
    """The training whose model a derived row starts from."""
    alpha: float | None = None
    """The weight of the tuned model in `wise`."""
    given: str | None = None
    """The model's name (see `raft_ray.models.locations`) if the row was trained elsewhere (`compare.models`)."""

    @property
    def folder(self) -> Path:
        """This training's run folder. The model is in its `model/`, unless the user supplied a finished model."""
        return self.root / "methods" / self.name

    @property
    def model(self) -> Path:
        """The path of this training's model folder, which may not exist yet."""
        return Path(self.given) if self.given else self.folder / "model"

    @property
    def name(self) -> str:
        """The name of this training, such as `raft/seed0`, in messages, in `eval.json` and under `methods/`."""
        return "/".join(filter(None, [self.row, self.point, f"seed{self.seed}"]))

    def derived(self, row: str, alpha: float | None = None) -> Training:
        """Returns the `Training` for a model that the method `row` computes from this model's weights without training.

        Its name is, for example, `wise/lr=0.0001,of=raft,alpha=0.5/seed0`.

        FAPM and WiSE-FT were published for plain fine-tuning, so any other source appears in the name.
        """
        of = "" if self.row == Method.sft.value else f"of={self.row}"
        point = ",".join(filter(None, [self.point, of, "" if alpha is None else f"alpha={_shown(alpha)}"]))
        return Training(self.root, row, point, self.seed, source=self, alpha=alpha)


def plan(config: Config, run_dir: Path) -> list[Training]:
    """Returns all trainings, ordered by seed so that an interrupted comparison has complete seeds.

    There is one for each compared method (called a row), hyperparameter setting and seed.

    Rows of `compare.models` come first, and derived models follow each seed's trainings. Raises `ConfigError`, naming
    the key, if a row cannot be trained.
    """
    wanted = config.compare
    rows, seeds = wanted.methods, wanted.seeds
    for key, values, needed, instead in (
        ("compare.methods", rows, not wanted.models, ", or trained models in compare.models"),
        ("compare.seeds", seeds, True, ""),
        ("compare.alphas", wanted.alphas, WISE in rows, ", or leave wise out of compare.methods"),
    ):
        if needed and not values:
            raise ConfigError(f"{key} is empty; name at least one{instead}")
        _check_once(key, values)
    if not config.eval.enabled:
        raise ConfigError("eval.enabled=false: there is nothing to compare without an evaluation; leave it on")
    for name, folders in wanted.models.items():
        if name in rows or name in wanted.overrides or name in (*METHOD_KEYS, *DERIVED):
            raise ConfigError(f"compare.models.{name}: is the name of a row that trains; choose another")
        if not folders:
            raise ConfigError(f"compare.models.{name}: is empty; name a folder per seed")
    _check_source(wanted)
    for key in ("methods", "models", "overrides"):
        for name in getattr(wanted, key):
            if not _NAME.fullmatch(str(name)) or name == BASE:
                why = "the base is a row already" if name == BASE else "it names a folder: letters, digits, . _ - only"
                raise ConfigError(f"compare.{key}: {name!r} cannot be the name of a row ({why}); choose another")
    for name in left_out(config.compare):
        if name not in METHOD_KEYS and at(wanted.overrides[name], "distill.method") is None:
            raise ConfigError(f"compare.overrides.{name}: no such row in compare.methods={rows}")
        _row_config(config, name, {})
    configs = _row_configs(config)
    trainings = [
        Training(run_dir, row, ONLY, seed, given=models.given(folder, config.model))
        for row, folders in wanted.models.items()
        for seed, folder in enumerate(folders)
    ]
    for seed in wanted.seeds:
        trained = []
        for (row, point), made in configs.items():
            if made is not None:
                stage1 = at(wanted.overrides.get(row), "refine")
                if set(stage1 or ()) - {"enabled"} and not made.refine.enabled:
                    why = "it trains on gold answers" if config.refine.enabled else "refine.enabled=false"
                    raise ConfigError(f"compare.overrides.{row}.refine: {why}; leave one of them out")
                one = Training(run_dir, row, point, seed, refines=stage1 is not None)
                own = replace(made, run=replace(made.run, seed=seed, dir=str(one.folder)))
                trained.append(replace(one, config=own))
        trainings += trained
        for source in (one for one in trained if one.row == wanted.source):
            for row in (row for row in rows if row in DERIVED):
                trainings += [source.derived(row, alpha) for alpha in (wanted.alphas if row == WISE else [None])]
    return trainings


def check_given(config: Config, base: str) -> None:
    """Checks that the finished models in `compare.models` match `base`, whose tokens are used to evaluate them all.

    Raises `ModelError` with the row, the folder and the fix.
    """
    for row, folders in config.compare.models.items():
        for name in folders:
            try:
                model = models.given(name, config.model)
                models.check_weights(model, config.model)
                folder = models.settled(model)
                models.load_chat(folder, config.model)
                if differs := models.vocabulary_difference(folder, base, config.model):
                    raise ModelError(f"{name}: {differs}; only models trained from the base can be compared")
                original = models.base_folder(base)
                if os.path.isdir(folder) and os.path.isdir(original):
                    matched_files(original, folder)
            except ModelError as error:
                said = str(error).removeprefix("model.path=").removeprefix("model.adapter=")
                raise ModelError(f"compare.models.{row}: {said}") from error


def main_row(config: Config) -> str:
    """Returns the name of the compared method that a comparison's conclusion is about.

    Each compared method is called a row, and the reference is SFT.

    This is the config's method, else its first variant, else the first row other than the reference, else the
    reference.
    """
    method, wanted = config.distill.method.key, config.compare
    variants = [row for row in wanted.methods if at(wanted.overrides.get(row), "distill.method") == method]
    rows = [*variants, *wanted.methods, *wanted.models]
    return method if method in wanted.methods else next((row for row in rows if row != REFERENCE), REFERENCE)


def by_seeds(trainings: list[Training], compare: CompareConfig) -> tuple[list[Training], list[Training]]:
    """Splits a comparison's trainings into two lists: those that search for hyperparameters, and the rest.

    The search tries every combination of values with each of the first `compare.grid_seeds` random seeds.

    Models that were trained elsewhere belong to the first list.
    """
    whole = compare.seeds[: compare.grid_seeds]
    first = [one for one in trainings if one.given or one.seed in whole]
    return first, [one for one in trainings if one not in first]


def at_points(trainings: list[Training], chosen: Mapping[str, str]) -> list[Training]:
    """Returns the trainings that use the hyperparameter setting which `chosen` names for their method.

    If such a model is computed from another model's weights (FAPM, WiSE-FT), that model's training is included.
    """
    wanted = [one for one in trainings if chosen.get(one.row) == one.point]
    return [one for one in trainings if one in wanted or any(one == each.source for each in wanted)]


def left_out(compare: CompareConfig) -> list[str]:
    """Returns the method names that have settings in `compare.overrides` but are not listed in `compare.methods`."""
    return [name for name in compare.overrides if name not in compare.methods]


def unused_settings_notice(config: Config, rows: Sequence[Config]) -> str | None:
    """Returns a notice if settings specific to `distill.method` go unused because the comparison does not train it.

    `rows` holds the configs of the compared methods.
    """
    method, own = config.distill.method, settings.flatten(config)
    if not rows or any(row.distill.method is method for row in rows):
        return None
    other = settings.flatten(settings.for_method(config, rows[0].distill.method, {}))
    keys = [key for key in own if key.startswith("distill.") and key != "distill.method" and own[key] != other[key]]
    lost = ", ".join(assigned(key, own[key]) for key in keys)
    if not lost:
        return None
    return f"{lost}: only for distill.method={method}, which no row trains; use compare.overrides for other methods"


def inherited(config: Config, trainings: Sequence[Training]) -> dict[str, str]:
    """Lists the compared methods whose algorithm an inherited setting changes, since their names do not show it.

    An example is `{"rows with distill.rehearsal.rows=4": "sft, dft"}`.
    """
    own, named = (settings.flatten(one) for one in (config, replace(config, distill=settings.as_named(config.distill))))
    rows = [(one.row, settings.flatten(one.config)) for one in trainings if one.config]
    return {
        f"rows with {assigned(key, value)}": ", ".join(having)
        for key, value in own.items()
        if value != named[key] and (having := dict.fromkeys(row for row, values in rows if values[key] == value))
    }


def same_trainings(trainings: Sequence[Training]) -> list[str]:
    """Returns a notice for each group of compared methods whose effective settings are identical."""
    groups: dict[str, list[str]] = {}
    for one in trainings:
        if one.config:
            idle = {"run.dir", *unused(one.config)}
            used = {key: value for key, value in settings.flatten(one.config).items() if key not in idle}
            groups.setdefault(repr(used), []).append(one.row)
    alike = dict.fromkeys(", ".join(rows) for rows in groups.values() if len(rows) > 1)
    return [f"{rows}: these rows are the same training; make them differ with compare.overrides" for rows in alike]


def grid_points(grid: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Returns every combination of the hyperparameter values in `grid`, keyed by a name such as `lr=0.0001`.

    An empty grid gives one combination, named `ONLY`. Raises `ConfigError` for an invalid grid.
    """
    for key, values in grid.items():
        where = f"compare.grid.{key}"
        if "." not in key or key.split(".")[0] in (*SHARED, "compare"):
            raise ConfigError(f"{where}: name a key that methods are trained with, such as learner.lr")
        if not isinstance(values, list) or not values:
            raise ConfigError(f"{where}={values}: must be a list of values, such as [1e-4, 2e-4]")
        if unfit := [value for value in values if not _POINT.fullmatch(_shown(value))]:
            raise ConfigError(
                f"{where}: {unfit[0]!r} cannot be part of a folder's name; compare such values as rows of their own, "
                "with compare.overrides"
            )
        _check_once(where, values)
    combinations = [dict(zip(grid, values, strict=True)) for values in product(*grid.values())]
    return {
        ",".join(f"{key.partition('.')[2]}={_shown(value)}" for key, value in one.items()): one for one in combinations
    }


def _check_source(wanted: CompareConfig) -> None:
    rows, source = wanted.methods, wanted.source
    derived = [row for row in rows if row in DERIVED]
    if not derived and source != CompareConfig.source:
        raise ConfigError(f"compare.source={source}: is for {FAPM} and {WISE}; name one of them in compare.methods")
    if derived and source in (*DERIVED, *wanted.models):
        raise ConfigError(f"compare.source={source}: is not a row that trains; name one of compare.methods that does")
    if derived and source not in rows:
        raise ConfigError(
            f"compare.methods={rows}: {derived[0]} {DERIVED[derived[0]]} the model of {source}; name {source} as well, "
            "or another row in compare.source"
        )


def _check_once(key: str, values: Sequence[Any]) -> None:
    if len(set(map(_shown, values))) < len(values):
        raise ConfigError(f"{key}={values}: lists a value twice")


def _shown(value: Any) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value)


def _row_configs(config: Config) -> dict[tuple[str, str], Config | None]:
    """Returns the config of each compared method at each hyperparameter setting, keyed by the names of both.

    A method skips the keys of `compare.grid` that it does not use, to avoid duplicate trainings.
    """
    configs: dict[tuple[str, str], Config | None] = {}
    idle = set(config.compare.grid)
    for values, row in product(grid_points(config.compare.grid).values(), config.compare.methods):
        if row in METHOD_KEYS and row != main_row(config):  # It remains the named method; see `settings.as_named`.
            values = {key: value for key, value in values.items() if key not in _VARIANTS}
        made = _row_config(config, row, values)
        others = unused(made) if made else values
        used = {key: [value] for key, value in values.items() if key not in others}
        (point,) = grid_points(used)
        configs.setdefault((row, point), made)
        idle -= used.keys()
    if idle and configs:
        raise ConfigError(f"compare.grid.{min(idle)}: no row of compare.methods uses this key; leave it out")
    return configs


def _row_config(config: Config, row: str, point: dict[str, Any]) -> Config | None:
    overrides = copy.deepcopy(config.compare.overrides.get(row) or {})
    where = f"compare.overrides.{row}"
    if config.run.overrides.get(row) and row not in config.compare.overrides:
        warn_once(f"run.overrides.{row}: is for `raft-ray run` alone; set {where} to the same, or to {{}} for none")
    if row in DERIVED:
        if overrides:
            key = "compare.sparsity" if row == FAPM else "compare.alphas"
            raise ConfigError(f"{where}: {row} trains nothing; set {key}")
        return None
    if not isinstance(overrides, dict) or not all(isinstance(values, dict) for values in overrides.values()):
        raise ConfigError(f"{where}: must hold sections, such as {{learner: {{lr: 1e-4}}}}")
    for section in overrides:
        if section in (*_SHARED, "compare"):
            raise ConfigError(f"{where}.{section}: cannot differ; all rows of a comparison share it")
    for name, value in point.items():
        *sections, key = name.split(".")
        values = overrides
        for section in sections:
            values = values.setdefault(section, {}) if isinstance(values, dict) else None
        if not isinstance(values, dict) or key in values:
            raise ConfigError(f"{where}.{name}: compare.grid names its values; leave one of them out")
        values[key] = value
    method = _method(row, overrides, where)
    try:
        made = settings.for_method(config, method, overrides)
        check(made)
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from error
    return made


def _method(row: str, overrides: dict[str, Any], where: str) -> str:
    """Returns the training method for the name `row` in `compare.methods`.

    This is the name itself if it is a built-in method, and otherwise `distill.method`, which is popped from
    `overrides`.
    """
    said = overrides.get("distill", {}).pop("method", None)
    # Stored comparisons have rows of this name that add a replay of their own to `sft`.
    if row in METHOD_KEYS and (row, said) != (Method.replay, Method.sft):
        if said not in (None, row):
            raise ConfigError(f"{where}.distill.method={said}: give the row another name than that of a method")
        return row
    if said not in METHOD_KEYS:
        raise ConfigError(
            f"compare.methods: {row} is not a method ({', '.join([*METHOD_KEYS, *DERIVED])}); "
            f"say what it trains with {where}.distill.method"
        )
    return str(said)
