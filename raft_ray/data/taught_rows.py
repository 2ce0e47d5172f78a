"""Stores in a run folder the rows that its model was taught, its test questions and its system prompt.

Users edit, move and delete their tables after a training. `raft-ray chat` and `raft-ray run --from` therefore read
these files instead of `data.train`.
"""

import json
import random
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Annotated

from pydantic import Field, TypeAdapter, ValidationError

from raft_ray.data.chats.messages import Messages
from raft_ray.data.rows import Row
from raft_ray.errors import DataError
from raft_ray.storage.files import write_whole

FILE = "taught.json"
SYSTEM_FILE = "system.txt"
MAX_ROWS = 5000
"""Of a larger table, a random sample of this many rows is stored."""


@dataclass(frozen=True)
class TaughtRow:
    """A chat that asks a question, and every answer that counts as right, with the gold answer first."""

    messages: Annotated[Messages, Field(min_length=1)]
    answers: Annotated[list[str], Field(min_length=1)]
    trained: dict[str, str] = field(default_factory=dict)
    """The text that was trained as the answer, for each wording of the last message. A test question has none."""

    def as_row(self, index: int = 0) -> Row:
        return Row(index, index + 1, self.messages, self.answers[0], self.answers)


@dataclass(frozen=True)
class Taught:
    """The training rows and the test questions of a run, and of all runs that it continues."""

    rows: list[TaughtRow] = field(default_factory=list)
    questions: list[TaughtRow] = field(default_factory=list)

    def write(self, run_dir: Path) -> None:
        limited = Taught(_limited(self.rows), _limited(self.questions))
        write_whole(run_dir / FILE, json.dumps(asdict(limited), ensure_ascii=False) + "\n", errors="backslashreplace")


def _limited(rows: list[TaughtRow]) -> list[TaughtRow]:
    return rows if len(rows) <= MAX_ROWS else random.Random(0).sample(rows, MAX_ROWS)


def as_rows(taught: Iterable[TaughtRow]) -> list[Row]:
    """Converts stored rows to the rows of a table, numbered from 0."""
    return [each.as_row(index) for index, each in enumerate(taught)]


def read_taught(run_dir: Path) -> Taught | None:
    """Returns the stored rows of a run, or None if its release did not store them. Raises `DataError`."""
    path = run_dir / FILE
    try:
        return TypeAdapter(Taught).validate_json(path.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, ValidationError) as error:
        raise DataError(
            f"{path}: cannot be read; put it back as it was, or remove it to read that run's data.train instead"
        ) from error


def shared_system_prompt(rows: Sequence[Row]) -> str | None:
    """Returns the system prompt that more than half of `rows` have, if there is one."""
    prompts = Counter(
        next((message["content"] for message in row.messages if message["role"] == "system"), None) for row in rows
    )
    return next((prompt for prompt, count in prompts.items() if 2 * count > len(rows)), None)
