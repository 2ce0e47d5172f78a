"""The interface of the texts that a model writes before training, and how they are cached, stored and resumed.

    TextKind.write ── Synthesis.ask ──> model      in batches, through the run's cache and perhaps the user's
          └──> FILE.jsonl ──> TextKind.encode ──> rows of the training

A file is written anew at each start until the training has taken a step. From then on it is only read, so a resumed run
trains on the same texts whatever today's code would write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from raft_ray.config import Config
from raft_ray.config.refine import SELF
from raft_ray.data import Row, RowTable
from raft_ray.data.answer_kinds import KIND_SAMPLE
from raft_ray.data.chats.messages import Messages
from raft_ray.data.taught_rows import TaughtRow, as_rows, shared_system_prompt
from raft_ray.errors import DataError, RaftError
from raft_ray.files import writing
from raft_ray.generation.requests import Completion, Generate, Request, Sampling
from raft_ray.json_files import read_lines, write_lines
from raft_ray.models.chat import Chat
from raft_ray.models.prompts import EncodedRow
from raft_ray.user_cache import reused

Line = dict[str, Any]


def _no_progress(phase: str) -> Callable[[int, int], None]:
    return lambda done, total: None


@dataclass(frozen=True)
class Synthesis:
    """The config, training rows and models needed to generate extra training texts, such as paraphrased questions.

    `chat` and `context` are the tokenizer and context length of the model before fine-tuning.
    """

    config: Config
    chat: Chat
    context: int
    rows: RowTable
    model: Callable[[str], Generate]
    """Returns the original model (`self`) or one of `refine.models`, and starts it if necessary."""
    track: Callable[[str], Callable[[int, int], None]] = _no_progress
    """Returns the progress callback of a phase."""
    cache_key: Any = None
    """Identifies the original model and its engine in the user's cache. None leaves that cache out."""
    earlier_rows: Sequence[TaughtRow] = ()
    """The rows of `run.earlier` that still hold."""

    def taught_rows(self) -> Iterator[Row]:
        """Yields the rows of this run and of the earlier ones, none of which a rehearsed answer may contradict."""
        return chain(self.rows, as_rows(self.earlier_rows))

    def system_turns(self) -> Messages:
        """Returns the system message that most rows have, as the beginning of a chat. It is empty if there is none."""
        system = shared_system_prompt(self.rows.sample(KIND_SAMPLE))
        return [{"role": "system", "content": system}] if system else []

    def ask(
        self, requests: Sequence[Request], phase: str | None, *, temperature: float, limit: int, shared: bool = False
    ) -> list[Completion]:
        """Returns the original model's completions, which it writes in batches of `refine.batch`.

        Args:
            phase: the name of the progress bar, or None for no bar.
            limit: the most tokens of a completion.
            shared: the requests do not depend on the table, so other runs may reuse them from the user's cache.
        """
        seed = self.config.run.seed if temperature else 0
        sampling = Sampling(temperature=temperature, max_new_tokens=limit, seed=seed)
        progress = self.track(phase) if phase else _no_progress("")
        completions: list[Completion] = []
        for start in range(0, len(requests), self.config.refine.batch):
            progress(start, len(requests))
            batch = requests[start : start + self.config.refine.batch]
            generate = partial(self.model(SELF), batch, **sampling)
            if shared and self.cache_key is not None:
                key = ["synthesis", self.cache_key, sampling, [asdict(request) for request in batch]]
                completions += reused(key, list[Completion], generate)
            else:
                completions += generate()
            progress(len(completions), len(requests))
        return completions


class WrittenTexts(NamedTuple):
    """Generated training texts as JSONL records, with a phrase for the terminal that says how many there are."""

    lines: list[Line]
    summary: str


@dataclass(frozen=True)
class TextKind:
    """A category of generated training data, such as paraphrased questions or rehearsal prompts.

    It bundles the functions that decide whether a run needs the texts, and that generate, tokenize and display them.
    """

    name: str
    description: str
    """A sentence for the report on what the texts are for."""
    is_wanted: Callable[[Config], bool]
    write: Callable[[Synthesis], WrittenTexts]
    encode: Callable[[Synthesis, Path, int], Iterable[EncodedRow]]
    """Returns the rows of the file in a folder. Rows of their own are numbered from the given index on, and another
    wording of a training row has that row's index."""
    show: Callable[[Line], dict[str, str]]
    """Returns the cells that the report shows of a line, by their column."""

    @property
    def file(self) -> str:
        return f"{self.name}.jsonl"


def encoded_lines(path: Path, first: int, encode: Callable[[Line, int], EncodedRow]) -> Iterator[EncodedRow]:
    """Yields `encode(line, index)` for each line of a file, numbered from `first` on. Raises `RaftError`."""
    for index, (where, line) in enumerate(read_lines(path), first):
        try:
            yield encode(line, index)
        except (DataError, LookupError, TypeError) as error:
            raise RaftError(f"{where}: is not a chat as the run wrote it; put the file back as it was") from error


def store_texts(kind: TextKind, synthesis: Synthesis, folder: Path, *, has_begun: bool) -> str:
    """Generates one category of extra training texts, such as paraphrases, and saves them as JSONL in `folder`.

    Returns a summary for the terminal. If training has already begun, it keeps the existing file and returns "".

    Raises:
        RaftError: if the model fails, or a training that has begun has lost the file.
    """
    path = folder / kind.file
    if has_begun:
        if not path.exists():
            raise RaftError(
                f"{path}: is missing, and the training there has used it; put it back, or start anew with --run-dir"
            )
        return ""
    written = kind.write(synthesis)
    with writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
    write_lines(path, written.lines)
    return written.summary
