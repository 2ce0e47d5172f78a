"""Asks each model about the facts that the base model knows, on the evaluation's engine."""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Unpack

from pydantic import TypeAdapter

from actors.runtime.process import Process
from actors.synthesis.written_texts import with_written_texts
from raft_ray import models
from raft_ray.config import Config, RunConfig
from raft_ray.data import RowTable
from raft_ray.data.taught_rows import TaughtRow
from raft_ray.errors import RaftError
from raft_ray.evaluate.facts_kept import FactSet, KnownFact, find_known_facts, score_facts
from raft_ray.generation.cache import Store
from raft_ray.generation.named_models import local_identity
from raft_ray.generation.requests import Completion, Request, Sampling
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


@dataclass
class FactProbe:
    """Finds factual questions that the base model can answer, and measures how many fine-tuned models still can."""

    config: Config
    rows: RowTable
    file: Path | None
    """Keeps the questions for models that a later evaluation adds, so that all are measured on the same ones."""
    report: Callable[[str, int, int], None]
    store: Store
    earlier_rows: Sequence[TaughtRow] = ()
    facts: dict[str, FactSet] | None = None

    def measure(self, actor: Process, name: str, folder: str) -> dict[str, Any] | None:
        """Scores how well the model loaded in `actor` still answers factual questions that the base model knew.

        For the name `base` it first finds and saves those questions. Returns None if they are not available.
        """
        model = self._loaded(actor, name, folder)
        if name == "base":
            self.facts = find_known_facts(model, earlier_near_facts(self.config.run))
            if self.file:
                write_whole(self.file, _STORED.dump_json(self.facts))
        self.facts = self.facts or self._stored()
        if self.facts is None:
            return None
        tuned = None if name == "base" else model
        return {kind: score_facts(facts, tuned, f"{kind} facts") for kind, facts in self.facts.items()}

    def _loaded(self, actor: Process, name: str, folder: str) -> Synthesis:
        """Returns a `Synthesis` whose requests all go to the model `name`, which `actor` has loaded from `folder`."""

        def generate(requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
            return list(actor.call("complete", requests, sampling))

        who = local_identity(folder, self.config.model)
        model = with_written_texts(generate, who, self.store) if name == "base" else generate
        return Synthesis(
            self.config,
            models.load_chat(folder, self.config.model),
            models.model_context(folder, self.config.model),
            self.rows,
            lambda _: model,
            lambda phase: partial(self.report, f"{phase} of {name}"),
            actor.call("cache_key"),
            self.earlier_rows,
        )

    def _stored(self) -> dict[str, FactSet] | None:
        try:
            return _STORED.validate_json(self.file.read_bytes()) if self.file and self.file.exists() else None
        except (OSError, ValueError) as error:
            fix = "remove it and eval.json to measure all models anew"
            raise RaftError(f"{self.file}: cannot be read; {fix}") from error
