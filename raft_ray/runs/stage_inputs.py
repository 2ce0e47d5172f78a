"""Declares the inputs of each stage of a run. A resumed run keeps a stage's result while they have not changed.

| stage | inputs | where their hash is stored |
|---|---|---|
| questions about documents | `document_inputs` | the name of the rows' folder in the cache |
| rows | `raft_ray.data.run_tables.table_keys` | `rows/*.parquet`, as plain values |
| refine | `refine_inputs` | `refined/part-*.parquet` |
| compatibility gap | `gap_inputs` | `refined/_gap.json` |
| train | `training_inputs`, `selection_inputs` | `model/raft_ray.json`; checkpoints have the former's plain values |
| validation | `ValidationSet.inputs` | `evaluations_base.json` |
| evaluate | `evaluation_inputs` | `eval.json` |

A stage stores one hash of all its inputs (`joint_hash`), or one for each (`hashed`) if its error names the input that
has changed. Refining and training also store a digest of the rows that they have read.
`raft_ray.runs.training_inputs` has the inputs of training and validation.

Stored runs hold all of these hashes but the first, so a change to an input's value, name or place needs a
migration.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

from raft_ray.compat.added_keys import ADDED_KEYS, RELEASED_EXAMPLES_HASH
from raft_ray.config import Config
from raft_ray.evaluate.judged import load_judge_prompts
from raft_ray.evaluate.questions import load_questions
from raft_ray.evaluate.task_names import is_task_file
from raft_ray.generation.named_models import generator_identity, model_config
from raft_ray.models.locations import model_identity, source
from raft_ray.refine.gap import gap_template
from raft_ray.refine.rewrite_prompts import EXAMPLES
from raft_ray.refine.roles import load_templates, models_used
from raft_ray.runs.training_inputs import Inputs
from raft_ray.storage.files import home
from raft_ray.storage.hashing import text_hash

if TYPE_CHECKING:
    from raft_ray.data import Row
    from raft_ray.documents.passages import DocumentPassage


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
        "passages": [(passage.where, passage.text, passage.answers) for passage in passages],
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
        "embedder": model_identity(config.refine.embedder, sampled=True),
        "seed": config.run.seed,
        "prompts": {name: RELEASED_EXAMPLES_HASH if name == EXAMPLES else text_hash(prompts[name]) for name in prompts},
        "models": {name: generator_identity(config, name, sampled=True) for name in models_used(config.refine)},
    }


def gap_inputs(config: Config, files: Iterable[Path]) -> Inputs:
    """Returns the inputs of the compatibility gap of the refined rows in `files`."""
    model = config.model
    return {
        "model": (model_identity(source(model), sampled=True), model.dtype.value, model.context, model.thinking),
        "teacher": (gap_template(config.teacher), config.teacher.on_long_reference.value),
        "files": [(file.name, file.stat().st_size, file.stat().st_mtime_ns) for file in files],
    }


def evaluation_inputs(config: Config, test_rows: list[Row] | None) -> Inputs:
    """Returns the final evaluation's questions, judge prompts and judges, by the config key that names them."""
    asked = load_questions(config, test_rows)
    inputs: Inputs = {
        "data.test": [(row.messages, row.answers, row.choices) for row in (*asked.domain, *asked.unanswerable)],
        "eval.general": asked.general,
        "eval.tasks": [home(name).read_bytes() for name in filter(is_task_file, config.eval.tasks)],
        "eval.open": asked.open,
    }
    if config.eval.judges:
        prompts = load_judge_prompts(config.eval)
        inputs |= {"eval.judge_prompt": prompts["domain"], "eval.open_prompt": prompts["open"]}
        inputs["eval.judges"] = [generator_identity(config, name, sampled=True) for name in config.eval.judges]
    return inputs
