"""Asks each model the reverse questions of `raft_ray.evaluate.use` on the evaluation's vLLM engine."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from actors.evaluate.probing import loaded_model, read_questions
from actors.evaluate.process import Process
from raft_ray.config import Config
from raft_ray.data import RowTable
from raft_ray.data.taught_rows import TaughtRow
from raft_ray.evaluate.use import ReverseQuestion, score_use, write_reverse_questions
from raft_ray.files import write_whole
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.practice import practised_messages

FILE = "reverse_questions.json"
_STORED = TypeAdapter(list[ReverseQuestion])


@dataclass
class UseProbe:
    """Has the base model write reverse questions, and scores every model on them.

    `file` keeps the questions for models that a later evaluation adds.
    """

    config: Config
    folders: Mapping[str, str]
    """The folder of each evaluated model, by name."""
    rows: RowTable
    file: Path | None
    report: Callable[[str, int, int], None]
    earlier_rows: Sequence[TaughtRow] = ()
    questions: list[ReverseQuestion] | None = None

    def measure(self, actor: Process, name: str) -> dict[str, Any] | None:
        """Scores the model `name`, which `actor` has loaded. Returns None if there are no questions."""
        model = loaded_model(self.config, actor, name, self.folders[name], self.rows, self.earlier_rows, self.report)
        if name == "base":
            self.questions = self._questions(model)
            if self.file:
                write_whole(self.file, _STORED.dump_json(self.questions))
        elif self.questions is None and self.file and self.file.exists():
            self.questions = read_questions(self.file, _STORED)
        return score_use(self.questions or [], model)

    def _questions(self, base: Synthesis) -> list[ReverseQuestion]:
        """Returns the questions on which one of the models was measured in its own run, or else writes new ones."""
        trainings = [Path(folder).parent for name, folder in self.folders.items() if name != "base"]
        for folder in trainings:
            if (folder / FILE).exists():
                return read_questions(folder / FILE, _STORED)
        return write_reverse_questions(base, set().union(*map(practised_messages, trainings)))
