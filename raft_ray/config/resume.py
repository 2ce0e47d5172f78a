"""Checks that a resumed run does not change the settings on which its stored results depend.

A model that is trained and an evaluation that is made are taken as they are. With other settings they would stand in
the report under a config that they do not follow. A model may be trained on, for more steps than were asked for before.
A checkpoint remembers the values with which it was made (`model_settings`), also where `config.yaml` was edited since.
"""

import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Any

from raft_ray.compat.added_keys import ADDED_KEYS, CHANGED_AFTER_FORMAT_1, CHANGED_IN_PRESETS
from raft_ray.compat.formats import originals
from raft_ray.compat.old_models import EMBEDDED
from raft_ray.compat.removed_keys import superseded_keys
from raft_ray.config import DEFAULT_MODEL, BestBy, Config, Keep, Schedule, ShowReference, Target, Teaches, settings
from raft_ray.config.choices import DEVICE_KEYS, chooses_recipe
from raft_ray.config.keys import assigned, typed
from raft_ray.config.method import BUILTIN
from raft_ray.config.references import at_commit, texts
from raft_ray.config.refine import TEACHER
from raft_ray.config.settings import names
from raft_ray.config.usage import unused
from raft_ray.errors import ConfigError
from raft_ray.storage.files import home
from raft_ray.storage.open_evaluation import awaited_models
from raft_ray.system.hub import COMMIT

# A checkpoint holds the place in this order of rows, and weights and optimizer states of this model: they cannot change
# on the way.
_CHECKPOINT = {
    *("run.seed", "run.storage", "data.train", "data.limit", "learner.global_batch_size", "learner.optimizer"),
    *("data.turns", "data.system", "data.teaches", "data.domains"),
    *(f"model.{name}" for name in ("path", "adapter", "dtype", "thinking", "date")),
    *(f"distill.{name}" for name in ("method", "target", "loss", "off_policy", "streams")),
    *(f"distill.rehearsal.{name}" for name in ("rows", "every", "kind", "prompts", "split", "forms")),
    *("distill.neighbours.rows", "distill.pool.rows", "distill.damping.rank", "run.earlier", "distill.earlier_rows"),
    *("eval.every", "eval.validation", "eval.validation_rows", "eval.table_rows", "eval.best_by"),
    *(f"learner.lora.{name}" for name in ("rank", "alpha", "target_modules", "rslora", "dora", "base")),
}
_FROM_FIRST_STEP = {
    *("learner.beta1", "learner.beta2", "distill.ema_beta", "distill.rewordings"),
    *("distill.reworder", "distill.neighbours.count", "distill.neighbours.general"),
    *("distill.pool.count", "distill.refusal", "distill.rehearsal.count"),
    *("teacher.template", "teacher.reference", "teacher.reference_turns"),
}
"""Keys that cannot change after the first step. A moving average's bias correction needs its original β, and the
teacher's prompts are part of the encoded rows."""
_LOSS = ("distill.target", "distill.loss", "distill.off_policy", "distill.streams")
_RESOURCES = {"actors", "num_cpus", "num_gpus", "threads", "tokens", "timeout", "max_restarts", "max_failures"}
# The keys of each section that do not affect the trained model.
_WITHOUT_EFFECT = {
    "data": {"streaming", "on_bad_row"},
    "model": {"trust_remote_code", "allow_pickle"},
    "refine": {"models", "gap", "workers", "max_workers"},
    "rollout": {
        *("min_actors", "max_actors", "batch_rows", "tensor_parallel", "kv_cache_gib", "gpu_memory_utilization"),
        "sleep_mode",
    },
    "learner": {
        *("num_workers", "max_tokens_per_microbatch", "zero_stage", "share_prompt", "graphs"),
        *("gradient_checkpointing", "offload", "liger"),
        *("checkpoint_every", "checkpoint_minutes", "checkpoint_grace", "keep"),
    },
    "sync": {"backend", "checksum"},
    "teacher": {"api_key_env", "engine"},
}
_HUB_REPO_TYPES = {
    **dict.fromkeys(("path", "teacher", "embedder", "entailment_model"), "model"),
    **dict.fromkeys(("train", "test", "validation", "prompts"), "dataset"),
}
"""Maps the last part of each key that may hold a hub name to the repository type."""
_LENGTH = {"learner.epochs", "learner.max_steps"}
_SELECTING = {"eval.keep", "eval.max_drift", "eval.patience"}
"""Keys that select which evaluated weights become the final model."""
_SCORING = {
    *("eval.domain_metric", "eval.domain_max_new_tokens", "eval.entailment_model"),
    *("eval.general", "eval.general_rows", "eval.general_max_new_tokens"),
}
"""Keys that affect the accuracy and drift by which the final weights are selected."""
_MEASURED = {"data.test", "data.test_split", "model.context", "compare.sparsity", *_LENGTH}
"""Keys outside section `eval` on which `eval.json` depends. Some of them also affect the model."""


def settle_names(config: Config, overrides: list[str]) -> None:
    """Pins hub models and data sets to their current commits in place, so that all processes load the same files.

    A resumed run keeps its original commits, path spellings (`./model` equals `model`) and chat template date, unless
    `overrides` change them.
    """
    path = Path(config.run.dir) / "config.yaml"
    before: dict[Any, str] = {}
    if config.run.resume and path.is_file():
        saved = stored_settings(path.parent)
        before = {key: text for key, _, text in texts(saved)}
        keep_choices(config)
        keep_earlier_values(config, overrides)
    for key, owner, text in texts(config):
        stored_path = os.path.abspath(home(before.get(key, "")))
        if key in before and os.path.abspath(home(text)) in (stored_path, COMMIT.sub("", stored_path)):
            owner[key[-1]] = before[key]
            continue
        is_model = key[:2] == ("compare", "models") or key[-2:] == ("eval", "base")
        name = "path" if is_model else [part for part in key if isinstance(part, str)][-1]
        if name in _HUB_REPO_TYPES and (name, text) != ("prompts", BUILTIN):
            owner[key[-1]] = at_commit(text, _HUB_REPO_TYPES[name])


def keep_earlier_values(config: Config, overrides: list[str]) -> None:
    """Gives a resumed run its stored values where today's defaults would change it, unless `overrides` name the key."""
    folder = Path(config.run.dir)
    saved, kept = stored_settings(folder), ["model.date"]
    # The run may have begun before a key existed, or without the model that its default names.
    for key, earlier in ADDED_KEYS.items():
        value_of = attrgetter(key)
        if value_of(saved) == earlier and value_of(config) == value_of(Config()):
            kept.append(key)
    for key, values in CHANGED_IN_PRESETS.items():
        stored = attrgetter(key)(saved)
        if (COMMIT.sub("", stored) if isinstance(stored, str) else stored, attrgetter(key)(config)) == values:
            kept.append(key)
    if originals(folder, 1).exists():
        kept += CHANGED_AFTER_FORMAT_1
        if (saved.model.path, config.model.path) == (EMBEDDED, DEFAULT_MODEL):
            kept.append("model.path")
    for key in kept:
        if not names(overrides, key):
            settings.set_value(config, key, attrgetter(key)(saved))


def keep_choices(config: Config) -> None:
    """Gives the keys of `run.auto` the values with which a resumed run began, so that none is chosen anew."""
    path = Path(config.run.dir) / "config.yaml"
    if config.run.auto and config.run.resume and path.is_file():
        saved = stored_settings(path.parent)
        has_gpus = any(role.num_gpus for role in (saved.rollout, saved.teacher, saved.learner))
        # On a CPU, a method's preset has chosen no devices, so those keys follow the command as all others do.
        unchosen = frozenset() if has_gpus or chooses_recipe(config.run) else DEVICE_KEYS
        for key in set(config.run.auto) - unchosen:
            settings.set_value(config, key, attrgetter(key)(saved))
        if "refine.fuser" in config.run.auto and saved.refine.fuser == TEACHER:
            config.refine.models.setdefault(TEACHER, saved.refine.models[TEACHER])
        if config.data.teaches is Teaches.auto:  # The user may have spelled the default out.
            config.data.teaches = saved.data.teaches
        if (config.teacher.reference, saved.teacher.reference) == (ShowReference.auto, ShowReference.context):
            config.teacher.reference = ShowReference.context
        if "distill.target" in config.run.auto and saved.distill.target is Target.gold:
            config.refine.enabled &= saved.refine.enabled  # The answers about documents are not rewritten.
        config.run.auto = []


def implied_values() -> dict[str, Any]:
    """Returns the value to assume for each config key that an older checkpoint or model does not record."""
    return settings.flatten(Config()) | ADDED_KEYS


def check_same_run(config: Config, folder: Path, *, longer: bool = True, apart: tuple[str, ...] = ()) -> None:
    """Checks that `config` is compatible with the results stored in `folder`.

    Args:
        longer: allow more steps and, until the model is finished, other settings.
        apart: the prefixes of keys that do not apply to this folder.

    Raises:
        ConfigError: names the changed key, both values, and how to start afresh.
    """
    saved_path = folder / "config.yaml"
    if not saved_path.is_file():
        raise ConfigError(f"run.dir={folder}: holds files, but no run to resume (no config.yaml); name another folder")
    trained = (folder / "model").exists() or not longer
    # Stage 1 may take hours, so learner settings can still be corrected until the first step.
    records = folder / "metrics.jsonl"
    begun = records.exists() and records.stat().st_size > 0
    falls = config.learner.schedule is not Schedule.constant
    # Refined rows lack the held-out rows, and would lose more.
    holds_out_test = config.eval.table_rows and config.data.teaches is Teaches.skill
    holds_out = holds_out_test or (config.eval.every and not config.eval.validation)
    another = "start a new run with --run-dir"
    # The folder of a main run holds refined rows and every other model as well.
    retrain = another if longer and folder == Path(config.run.dir) else "remove that folder to train it anew"
    saved, now = settings.flatten(stored_settings(folder)), settings.flatten(config)
    # Until the first step, another learner, loss or rehearsal loses nothing.
    open_parts = ("learner.", "distill.rehearsal.", "distill.neighbours.", "distill.damping.", *_LOSS)
    before_steps = {key for key in _CHECKPOINT if not key.startswith(open_parts)}
    if saved["eval.every"] and config.eval.every:  # The same rows are held out.
        before_steps.remove("eval.every")
    fixed = _CHECKPOINT | _FROM_FIRST_STEP | _rehearsed(config) if begun else before_steps
    for key, (was, value) in changed(saved, now, unused(config), {}).items():
        if key.startswith(apart):
            continue
        if trained and (_affects_model(key, config) or (key in _LENGTH and not longer)):
            what, anew = f"the model in {folder} was trained", retrain
        elif key in fixed:
            what, anew = f"the run in {folder} was started", another
        elif key in _LENGTH and begun and falls and not config.run.allow_changes:
            what = f"learner.schedule={config.learner.schedule.value} of the run in {folder} began"
            anew = "let the learning rate jump with run.allow_changes=true"
        elif (folder / "eval.json").exists() and _affects_scores(key):
            what, anew = f"{folder / 'eval.json'} was measured", "remove that file to measure all models anew"
        else:
            continue
        old, new = (os.path.abspath(home(str(name))) for name in (was, value))
        moves = isinstance(was, str) and os.path.exists(new) and not os.path.exists(old)
        back = f"resume with that{f' (moved? ln -s {new} {old})' if moves else ''}"
        if key.startswith(("learner.", "distill.", "teacher.", "rollout.")):
            if folder == Path(config.run.dir, "methods", config.distill.method.value):
                back += f" (for this baseline alone: {assigned(f'run.overrides.{folder.name}.{key}', was)})"
            elif anew == another and begun and (folder / "refined").is_dir() and not holds_out:
                anew += f" (data.train={folder / 'refined'} refine.enabled=false keeps stage 1)"
        raise ConfigError(f"{assigned(key, value)}: {what} with {typed(was)}; {back}, or {anew}")


def check_repeated(config: Config, overrides: list[str]) -> None:
    """Refuse to resume an interrupted evaluation with other values than it had, unless `overrides` name them: keys that
    a user forgot to repeat would measure something else, and cost the answers so far. Raises `ConfigError`."""
    run_dir = Path(config.run.dir)
    if config.run.allow_changes or not (config.run.resume and awaited_models(run_dir)):
        return
    saved = stored_settings(run_dir)
    found = changed(settings.flatten(saved), settings.flatten(config), {*unused(saved), *_LENGTH}, {})
    if keys := [
        assigned(key, was) for key, (was, _) in found.items() if _affects_scores(key) and not names(overrides, key)
    ]:
        raise ConfigError(
            f"--resume: the evaluation in {run_dir} was begun with {' '.join(keys)}; repeat that, or measure "
            "with the new values by run.allow_changes=true"
        )


def model_settings(config: Config) -> dict[str, Any]:
    """Returns the JSON values of the keys that determine the model after a given number of steps."""
    others = {*unused(config), "run.storage"}
    return {
        key: value
        for key, value in settings.flatten(config).items()
        if _affects_model(key, config) and key not in others
    }


def changed(
    before: Mapping[str, Any], now: Mapping[str, Any], unused: Collection[str], usual: Mapping[str, Any]
) -> dict[str, tuple[Any, Any]]:
    """Returns `{key: (old, new)}` for each setting or file hash that differs between `before` and `now`.

    Args:
        unused: the keys to ignore.
        usual: the values to assume for keys that either side lacks.
    """
    ignored = {*unused, *superseded_keys(before)}
    keys = [key for key in {**before, **now} if key.removeprefix("files of ") not in ignored]
    keys = [key for key in keys if key in now or key.startswith("files of ")]  # Others decide nothing now.
    both = {key: (before.get(key, usual.get(key)), now.get(key, usual.get(key))) for key in keys}
    return {key: (was, value) for key, (was, value) in both.items() if was != value}


def changes(before: Mapping[str, Any], now: Mapping[str, Any], config: Config) -> list[str]:
    """Lists the settings that differ between `before` and `now`, each as `KEY=VALUE (was VALUE)`.

    Keys that have no effect under `config` are omitted.
    """
    found = changed(before, now, unused(config), implied_values())
    return [f"{assigned(key, value)} (was {typed(was)})" for key, (was, value) in sorted(found.items())]


def stored_settings(folder: Path) -> Config:
    """Loads a run's stored config, even if environment variables that only `run.dir` uses are unset."""
    path = folder / "config.yaml"
    with suppress(ConfigError):
        return settings.load(str(path))
    return settings.load(str(path), [f"run.dir={folder}"])


def _rehearsed(config: Config) -> set[str]:
    """Returns the config keys that affect the prompts and answers which the model generates before training.

    These texts are kept from the first step on.
    """
    prompts = {"refine.embedder", "refine.batch"} if config.writes_questions else set()
    answers = {"refine.batch", "rollout.temperature", "distill.rehearsal.max_new_tokens"}
    return prompts | answers if config.keeps_answers else prompts


def _affects_model(key: str, config: Config) -> bool:
    """Returns whether `key` affects the model that `config` trains."""
    if key in _SCORING:
        if config.eval.best_by is BestBy.loss and not key.startswith("eval.general"):
            return False
        return config.eval.keep is Keep.best or config.eval.patience is not None
    if key == "teacher.place":  # Learners teach with their rounded base, actors with the original one.
        return config.plan.trains_on_quantised
    section, _, name = key.partition(".")
    if key in _CHECKPOINT | _SELECTING or section in ("run", "compare") or _affects_scores(key):
        return key in _CHECKPOINT | _SELECTING
    return name not in _RESOURCES | _WITHOUT_EFFECT.get(section, set())


def _affects_scores(key: str) -> bool:
    """Returns whether `key` affects evaluation results."""
    return key in _MEASURED or (key.startswith("eval.") and key not in _CHECKPOINT | _SELECTING)
