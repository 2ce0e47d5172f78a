"""Measures fact retention (`raft_ray.evaluate.facts_kept`) for each model on the evaluation's vLLM engine."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from actors.evaluate.probing import loaded_model, read_questions
from actors.evaluate.process import Process
from raft_ray.config import Config
from raft_ray.data import RowTable
from raft_ray.data.taught_rows import TaughtRow
from raft_ray.evaluate.facts_kept import FactSet, KnownFact, find_known_facts, score_facts
from raft_ray.files import home, write_whole

FILE = "base_facts.json"
_STORED = TypeAdapter(dict[str, FactSet])

_log = logging.getLogger(__name__)


def earlier_near_facts(config: Config) -> list[KnownFact]:
    """Returns the near facts on which `run.earlier` was measured, or an empty list if it has stored none."""
    if config.run.earlier is None or not (file := home(config.run.earlier) / FILE).exists():
        return []
    try:
        return _STORED.validate_json(file.read_bytes())["near"].known
    except (OSError, ValueError, KeyError):
        _log.warning("%s: cannot be read, so near facts are measured for the new rows only", file)
        return []


@dataclass
class FactProbe:
    """Finds factual questions that the base model can answer, and measures how many fine-tuned models still can.

    `file` keeps the facts for models that a later evaluation adds, so that all are measured on the same questions.
    """

    config: Config
    rows: RowTable
    file: Path | None
    report: Callable[[str, int, int], None]
    earlier_rows: Sequence[TaughtRow] = ()
    facts: dict[str, FactSet] | None = None

    def measure(self, actor: Process, name: str, folder: str) -> dict[str, Any] | None:
        """Scores how well the model loaded in `actor` still answers factual questions that the base model knew.

        For the name `base` it first finds and saves those questions. Returns None if they are not available.
        """
        model = loaded_model(self.config, actor, name, folder, self.rows, self.earlier_rows, self.report)
        if name == "base":
            self.facts = find_known_facts(model, earlier_near_facts(self.config))
            if self.file:
                write_whole(self.file, _STORED.dump_json(self.facts))
        elif self.facts is None and self.file and self.file.exists():
            self.facts = read_questions(self.file, _STORED)
        if self.facts is None:
            return None
        tuned = None if name == "base" else model
        return {kind: score_facts(facts, tuned, f"{kind} facts") for kind, facts in self.facts.items()}
