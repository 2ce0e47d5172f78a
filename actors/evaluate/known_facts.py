"""Finds the facts that the base model knows, on the evaluation's engine, and keeps them for later evaluations."""

import logging
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from pydantic import TypeAdapter

from actors.evaluate.answering import AnsweringEngine
from actors.synthesis.written_texts import SCOPE
from raft_ray import models
from raft_ray.config import RunConfig
from raft_ray.data import RowTable
from raft_ray.data.taught_rows import TaughtRow
from raft_ray.errors import RaftError
from raft_ray.evaluate.facts_kept import FactSet, KnownFact, find_known_facts
from raft_ray.generation.cache import CachedGenerate
from raft_ray.generation.named_models import local_identity
from raft_ray.storage.files import home, write_whole
from raft_ray.synthesis.interface import Synthesis

FILE = "base_facts.json"
_STORED = TypeAdapter(dict[str, FactSet])

_log = logging.getLogger(__name__)


def earlier_near_facts(run: RunConfig) -> list[KnownFact]:
    """Returns the near facts on which `run.earlier` was measured, or an empty list if it has stored none."""
    if run.earlier is None or not (file := home(run.earlier) / FILE).exists():
        return []
    try:
        return _STORED.validate_json(file.read_bytes()).get("near", FactSet(0, [])).known
    except OSError, ValueError:
        _log.warning("%s: cannot be read, so near facts are measured for the new rows only", file)
        return []


def find_facts(
    engine: AnsweringEngine,
    rows: RowTable,
    earlier_rows: Sequence[TaughtRow],
    file: Path | None,
    report: Callable[[str, int, int], None],
) -> dict[str, FactSet]:
    """Returns the facts that the loaded base model knows, and saves them in `file`.

    The questions' subjects and the lists of similar things are found in the run's cache, if the training has them.
    """
    config = engine.config
    generate = CachedGenerate(
        engine.generate, local_identity(engine.folder, config.model), engine.store, "facts", SCOPE
    )
    base = Synthesis(
        config,
        engine.chat,
        models.model_context(engine.folder, config.model),
        rows,
        lambda _: generate,
        lambda phase: partial(report, f"{phase} of base"),
        engine.cache_key(),
        earlier_rows,
    )
    facts = find_known_facts(base, earlier_near_facts(config.run))
    if file:
        write_whole(file, _STORED.dump_json(facts))
    return facts


def stored_facts(file: Path | None) -> dict[str, FactSet]:
    """Returns the facts that an earlier evaluation has saved in `file`, so that all models are asked the same."""
    try:
        return _STORED.validate_json(file.read_bytes()) if file and file.exists() else {}
    except (OSError, ValueError) as error:
        raise RaftError(f"{file}: cannot be read; remove it and eval.json to measure all models anew") from error
