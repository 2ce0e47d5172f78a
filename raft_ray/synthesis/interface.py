"""The interface of the texts that a model writes before training, and how they are cached, stored and resumed.

    TextSource.write ── Synthesis.ask ──> model      in batches, through the run's cache and perhaps the user's
          └──> NAME.jsonl ──> encode_example ──> a stream of the training

A file is written anew at each start until the training has taken a step. From then on it is only read, so a resumed run
trains on the same texts whatever today's code would write.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import batched, chain
from pathlib import Path
from typing import Any, NamedTuple, Unpack

from raft_ray.config import Config
from raft_ray.config.refine import SELF
from raft_ray.config.streams import Stream
from raft_ray.config.training_plan import configured_streams
from raft_ray.data import Row, RowTable
from raft_ray.data.answer_kinds import KIND_SAMPLE
from raft_ray.data.chats.messages import Messages
from raft_ray.data.taught_rows import TaughtRow, as_rows, shared_system_prompt
from raft_ray.errors import DataError, RaftError
from raft_ray.generation.cache import across_runs
from raft_ray.generation.requests import Completion, Generate, Request, Sampling
from raft_ray.models.chat import Chat
from raft_ray.storage.files import writing
from raft_ray.storage.json_files import write_lines
from raft_ray.synthesis.example_lines import Line, encode_example, show_example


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
    written: dict[str, list[Line]] = field(default_factory=dict)
    """The lines that the sources before the current one have written, by their name. The rewordings come first."""
    _memo: dict[Any, Any] = field(default_factory=dict)

    def once[T](self, work: Callable[[Synthesis], T]) -> T:
        """Returns `work(self)`, which runs only at the first call. Several streams can thus share one pool of texts."""
        if work not in self._memo:
            self._memo[work] = work(self)
        result: T = self._memo[work]
        return result

    def fits(self, line: Line) -> bool:
        """Returns whether the model can read an example that has an answer. A stream must write no others."""
        try:
            encode_example(line, Stream(), self.chat, self.context)
        except DataError:
            return False
        return True

    def taught_rows(self) -> Iterator[Row]:
        """Yields the rows of this run and of the earlier ones, none of which a rehearsed answer may contradict."""
        return chain(self.rows, as_rows(self.earlier_rows))

    def system_turns(self) -> Messages:
        """Returns the system message that most rows have, as the beginning of a chat. It is empty if there is none."""
        system = shared_system_prompt(self.rows.sample(KIND_SAMPLE))
        return [{"role": "system", "content": system}] if system else []

    def ask(
        self,
        requests: Sequence[Request],
        phase: str | None,
        *,
        temperature: float,
        limit: int,
        shared: bool = False,
        model: str = SELF,
        top_p: float = 1.0,
    ) -> list[Completion]:
        """Returns a model's completions, which it writes in batches of `refine.batch`.

        Args:
            phase: the name of the progress bar, or None for no bar.
            limit: the most tokens of a completion.
            shared: the requests do not depend on the table, so other runs may reuse them from the user's cache.
            model: the original model, or a name in `refine.models`.
        """
        seed = self.config.run.seed if temperature else 0
        sampling = Sampling(temperature=temperature, max_new_tokens=limit, seed=seed, top_p=top_p)
        progress = self.track(phase) if phase else _no_progress("")

        def in_batches(requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
            completions: list[Completion] = []
            for batch in batched(requests, self.config.refine.batch, strict=False):
                progress(len(completions), len(requests))
                completions += self.model(model)(list(batch), **sampling)
                progress(len(completions), len(requests))
            return completions

        is_kept = shared and self.cache_key is not None
        return (across_runs(in_batches, self.cache_key) if is_kept else in_batches)(requests, **sampling)


class WrittenTexts(NamedTuple):
    """Generated training texts as JSONL records, with a phrase for the terminal that says how many there are."""

    lines: list[Line]
    summary: str


@dataclass(frozen=True)
class TextSource:
    """Writes one file of texts before the training, such as reworded questions."""

    name: str
    description: str
    """A sentence for the report on what the texts are for."""
    write: Callable[[Synthesis], WrittenTexts]
    show: Callable[[Line], dict[str, str]] = field(default=show_example, kw_only=True)
    """Returns the cells that the report shows of a line, by their column."""

    @property
    def file(self) -> str:
        return f"{self.name}.jsonl"


@dataclass(frozen=True)
class StreamSource(TextSource):
    """Writes the examples of a stream (`raft_ray.synthesis.example_lines`). If it writes none, the stream is off."""

    select: Callable[[Config, list[Line]], list[Line]] = lambda config, lines: lines
    """Returns the examples that are trained, given the lines of the file. It may repeat or shorten some."""

    def stream(self, config: Config) -> Stream:
        """Returns how the stream is trained under `config`. It has no rows if it is off."""
        return configured_streams(config)[self.name]


def store_texts(source: TextSource, synthesis: Synthesis, folder: Path, *, has_begun: bool) -> str:
    """Has a source write its texts, and saves them as JSONL in `folder`.

    Returns a summary for the terminal. If training has already begun, it keeps the existing file and returns "".

    Raises:
        RaftError: if the model fails, or a training that has begun has lost the file.
    """
    path = folder / source.file
    if has_begun:
        if not path.exists():
            raise RaftError(
                f"{path}: is missing, and the training there has used it; put it back, or start anew with --run-dir"
            )
        return ""
    written = source.write(synthesis)
    synthesis.written[source.name] = written.lines
    with writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
    write_lines(path, written.lines)
    return written.summary
