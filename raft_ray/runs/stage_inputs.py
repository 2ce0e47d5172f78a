"""Declares the inputs of each stage of a run. A resumed run keeps a stage's result while they have not changed.

| stage | inputs | where their hash is stored |
|---|---|---|
| questions about documents | `document_inputs` | the name of the rows' folder in the cache |
| rows | `raft_ray.data.run_tables.table_keys` | `rows/*.parquet`, as plain values |
| refine | `refine_inputs` | `refined/part-*.parquet` |
| compatibility gap | `gap_inputs` | `refined/_gap.json` |
| train | `training_inputs`, `selection_inputs` | `model/raft_ray.json`; checkpoints have the former's plain values |
| validation | `validation_inputs` | `evaluations_base.json` |
| evaluate | `evaluation_inputs` | `eval.json` |

A stage stores one hash of all its inputs (`joint_hash`), or one for each (`hashed`) if its error names the input that
has changed. Refining and training also store a digest of the rows that they have read.

Stored runs hold all of these hashes but the first, so a change to an input's value, name or place needs a
migration.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raft_ray.compat.added_keys import ADDED_KEYS, RELEASED_EXAMPLES_HASH
from raft_ray.config import Config, EvalConfig, Keep
from raft_ray.config.resume import model_settings
from raft_ray.errors import ConfigError
from raft_ray.evaluate.judged import load_judge_prompts
from raft_ray.evaluate.questions import load_questions
from raft_ray.generation.named_models import generator_identity, model_config
from raft_ray.models.loading import stretched_context
from raft_ray.models.locations import files_identity, model_identity, source
from raft_ray.refine.gap import gap_template
from raft_ray.refine.rewrite_prompts import EXAMPLES
from raft_ray.refine.roles import load_templates, models_used
from raft_ray.storage.files import home
from raft_ray.storage.hashing import hashed, text_hash

if TYPE_CHECKING:
    from raft_ray.data import Row
    from raft_ray.documents.passages import DocumentPassage
    from raft_ray.evaluate.validation import ValidationSet

Inputs = dict[str, Any]
"""A stage's inputs by name."""

_SKIPPED_REFINE_KEYS = (
    *("actors", "workers", "max_workers", "gap"),  # They affect no row.
    # The models and files that these name are inputs.
    *("models", "rewrite_prompt", "fuse_prompt", "judge_prompt", "solve_prompt"),
)


def document_inputs(config: Config, passages: Iterable[DocumentPassage], reader: str | None) -> Inputs:
    """Returns the inputs of the stage that writes questions about `passages`, with the model that checks them."""
    name = config.data.documents.writer
    if config.refine.is_local(name):
        writer = model_identity(source(model_config(config, name)))
    else:
        writer = str(config.refine.models[name].model)
    return {
        "passages": [(passage.where, passage.text) for passage in passages],
        "writer": writer,
        "questions": config.data.documents.questions,
        "reader": reader,
    }


def refine_inputs(config: Config) -> Inputs:
    """Returns the inputs of stage 1, apart from its rows. Raises `ConfigError` for an unusable prompt file."""
    keys = {
        name: value
        for name, value in asdict(config.refine).items()
        # Rows that were refined before a key existed stay valid.
        if name not in _SKIPPED_REFINE_KEYS and (f"refine.{name}", value) not in ADDED_KEYS.items()
    }
    prompts = load_templates(config.refine)
    return {
        "keys": keys,
        "embedder": model_identity(config.refine.embedder),
        "seed": config.run.seed,
        "prompts": {name: RELEASED_EXAMPLES_HASH if name == EXAMPLES else text_hash(prompts[name]) for name in prompts},
        "models": {name: generator_identity(config, name) for name in models_used(config.refine)},
    }


def gap_inputs(config: Config, files: Iterable[Path]) -> Inputs:
    """Returns the inputs of the compatibility gap of the refined rows in `files`."""
    model = config.model
    return {
        "model": (model_identity(source(model)), model.dtype.value, model.context, model.thinking),
        "teacher": (gap_template(config.teacher), config.teacher.on_long_reference.value),
        "files": [(file.name, file.stat().st_size, file.stat().st_mtime_ns) for file in files],
    }


def training_inputs(config: Config) -> Inputs:
    """Returns the inputs that determine the model after a given number of steps, apart from its rows.

    These are the values of `model_settings`, a hash of each local model folder (whose content may change), and
    `model.context` if it selects the rotary factors (`raft_ray.models.rope`).
    """
    named = {key: attrgetter(key)(config) for key in ("model.path", "model.adapter", "teacher.path")}
    folders = {key: home(name) for key, name in named.items() if name and home(name).is_dir()}
    # An adapter that is named as a model stands on the base that it names.
    hashes = {
        f"files of {key}": (files_identity(folder) if key == "model.adapter" else model_identity(str(folder)))[:12]
        for key, folder in folders.items()
    }
    return model_settings(config) | hashes | {"model.context": stretched_context(config.model)}


def selection_inputs(config: EvalConfig, validation: Sequence[Row]) -> Inputs:
    """Returns the rows of `eval.validation` if they select the final weights, by `eval.keep` or `eval.patience`."""
    if config.validation and (config.keep is Keep.best or config.patience):
        return {"files of eval.validation": [(row.messages, row.answers) for row in validation]}
    return {}


def validation_inputs(asked: ValidationSet) -> Inputs:
    """Returns the inputs that all evaluations during one training must share."""
    return {
        "questions": [
            [one.kind, one.prompt, one.limit, one.answers, one.ifeval and one.ifeval.key] for one in asked.questions
        ],
        "measure": asked.gold or asked.metric,
        "context": asked.context,
    }


def evaluation_inputs(config: Config, test_rows: list[Row] | None) -> Inputs:
    """Returns the final evaluation's questions, judge prompts and judges, by the config key that names them."""
    asked = load_questions(config, test_rows)
    inputs: Inputs = {
        "data.test": [(row.messages, row.answers, row.choices) for row in (*asked.domain, *asked.unanswerable)],
        "eval.general": asked.general,
        "eval.mmlu": asked.mmlu,
        "eval.open": asked.open,
    }
    if config.eval.judges:
        prompts = load_judge_prompts(config.eval)
        inputs |= {"eval.judge_prompt": prompts["domain"], "eval.open_prompt": prompts["open"]}
        inputs["eval.judges"] = [generator_identity(config, name) for name in config.eval.judges]
    return inputs


def check_same_base(settings: Mapping[str, str], config: Config, instead: str) -> None:
    """Raises `ConfigError` if the folder `model.path` holds a different model than when training began.

    Args:
        settings: the training's `Trained.settings`.
        instead: the alternative to restoring the model, for the message.
    """
    key = "files of model.path"
    if key in settings and settings[key] != hashed(training_inputs(config)).get(key):
        raise ConfigError(
            f"model.path={config.model.path}: holds another model than the one that the run was trained on; put that "
            f"back, or {instead}"
        )
