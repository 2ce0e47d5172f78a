"""Has a model write the rows about a run's documents (`raft_ray.documents`), for `actors.question_stage`.

The run's devices are not planned yet, so the writer has a cluster and an engine of its own.
The run folder does not exist yet, so the texts and the rows are cached beside it. The same command continues after an
interruption, and an edited passage renews only its own rows. Once the run has stored the rows, it needs no cache.
"""

import json
import os
from collections.abc import Callable, Sequence
from copy import deepcopy
from pathlib import Path
from typing import Any

from actors.runtime.cluster import cluster, own_tmp
from actors.runtime.downloads import fetch_weights
from actors.runtime.progress import Bars
from actors.runtime.terminal import console, print_lines, tell
from actors.synthesis.written_texts import writing_models
from raft_ray import models
from raft_ray.auto import choose_settings
from raft_ray.auto.recipe import THINKING_TOKENS
from raft_ray.checks import check_values
from raft_ray.config import Config, RefineConfig, settings
from raft_ray.config.refine import SELF
from raft_ray.config.scope import Scope
from raft_ray.data.run_tables import RunTables
from raft_ray.documents import store
from raft_ray.documents.collection import Collection, read_collection
from raft_ray.documents.finding import Sources
from raft_ray.documents.question_writer import QuestionWriter
from raft_ray.errors import DataError, ModelError
from raft_ray.generation.named_models import is_local_model, model_config
from raft_ray.generation.requests import Completion, Request
from raft_ray.matching.languages import may_be_english
from raft_ray.models.span_reader import ENGLISH_READER, SpanReader, reader_folder
from raft_ray.refine.roles import check_model_judges
from raft_ray.runs.folders import check_run_dir
from raft_ray.runs.lock import locked
from raft_ray.runs.stage_inputs import document_inputs
from raft_ray.storage.files import ROWS_FOLDER, home
from raft_ray.storage.hashing import joint_hash, text_hash
from raft_ray.storage.json_files import read_json
from raft_ray.system.machine import Machine

WRITER_CONTEXT = 2048
"""The longest passage, the examples and a question fit into this many tokens."""


def write_document_rows(
    config: Config, sources: Sources, tables: RunTables, machine: Callable[[], Machine | None]
) -> None:
    """Has the rows of the documents written, unless they are, and names their files to `tables`.

    Args:
        machine: returns the cluster that the engine is planned for, or None for this machine.

    Raises:
        RaftError: if the documents cannot be read, or the model writes no usable question.
    """
    if not config.run.resume:
        check_run_dir(config)
    check_model_judges("data.documents.writer", [config.data.documents.writer], config.refine)
    with Bars(console) as bars:
        collection = read_collection(sources, config.data, bars.track("Documents: reading"))
    print_lines([f"Documents: {collection.describe()}"])
    tell(collection.notices)
    cache = _cache_folder(config)
    reader = _reader(config.refine, collection)
    folder = cache / joint_hash(document_inputs(config, collection.passages, reader))[:16]
    with locked(cache, console.print):
        if not (folder / store.SUMMARY).exists():
            _write(_writer_config(config, machine()), collection, folder, reader)
    print_lines([f"Documents: {store.describe_rows(read_json(folder / store.SUMMARY))}"])
    tables.written["train"] = [*sources.tables, str(folder / store.ROWS)]


def _cache_folder(config: Config) -> Path:
    """Returns the folder beside the run folder that caches the texts about these sources, whatever they contain."""
    name = text_hash(json.dumps([os.path.abspath(home(source)) for source in config.data.sources]))
    return Path(os.path.abspath(config.run.dir)).parent / ROWS_FOLDER / f"documents-{name[:16]}"


def _writer_config(config: Config, machine: Machine | None) -> Config:
    """Returns a config without rows, in which the writer is stage 1's only model and has its devices."""
    writer = deepcopy(config)
    writer.data.train, writer.data.test = settings.MISSING, None
    writer.run.resume = False
    writer.refine.enabled = True
    writer.refine.rewriter, writer.refine.fuser, writer.refine.judges = config.data.documents.writer, "none", []
    writer.model.context = None
    needed = WRITER_CONTEXT + THINKING_TOKENS * config.model.thinking
    writer.model.context = min(needed, models.model_context(models.source(config.model), writer.model))
    choose_settings(writer, Scope.REFINE, machine, suggests_model=False)
    check_values(writer, Scope.NONE)
    return writer


def _write(config: Config, collection: Collection, folder: Path, reader: str | None) -> None:
    name = config.data.documents.writer
    thinks = config.model.thinking if name == SELF else config.refine.models[name].thinking
    with Bars(console) as bars, cluster(config, scope=Scope.REFINE), own_tmp(folder.parent):
        if is_local_model(config.refine, name):
            fetch_weights([(models.source(model := model_config(config, name)), model)], bars)
        with writing_models(config, folder.parent) as model_of:

            def sample(requests: Sequence[Request], *, limit: int, **sampling: Any) -> list[Completion]:
                return model_of(name)(requests, max_new_tokens=limit + THINKING_TOKENS * thinks, seed=0, **sampling)

            writer = QuestionWriter(
                sample, config.data.documents.questions, config.refine.batch, SpanReader(reader) if reader else None
            )
            rows = writer.write(collection.passages, bars.track("Documents: questions"))
    if not rows:
        refused = ", ".join(f"{reason} {count:,}" for reason, count in writer.refused.most_common())
        raise DataError(
            f"data.documents.writer={name}: wrote no usable question ({refused}); name a larger model of refine.models"
        )
    store.write_rows(folder, collection, rows, writer.refused)


def _reader(refine: RefineConfig, collection: Collection) -> str | None:
    """Returns the model that checks the questions, if one reads the language. Without an NLI model none is fetched."""
    step = max(1, len(collection.passages) // 32)
    sample = "\n".join(passage.body[:500] for passage in collection.passages[::step])
    if refine.entailment_model is None or not may_be_english(sample):
        return None
    try:
        reader_folder(ENGLISH_READER)
    except ModelError as error:
        tell([f"{error}, so a question is matched with its sentence by words alone, and more rows will be wrong"])
        return None
    return ENGLISH_READER
