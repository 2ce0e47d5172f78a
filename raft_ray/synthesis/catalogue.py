"""Lists the sources of a training's streams, and keeps the table of streams with which a training began."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from raft_ray.config import Config
from raft_ray.config.streams import Stream
from raft_ray.errors import DataError, RaftError
from raft_ray.models.prompts import EncodedRow
from raft_ray.storage.files import write_whole
from raft_ray.storage.json_files import read_json
from raft_ray.synthesis.earlier_rows import EARLIER_ROWS
from raft_ray.synthesis.example_lines import encode_example, read_examples
from raft_ray.synthesis.interface import StreamSource, Synthesis, TextSource
from raft_ray.synthesis.neighbours import NEIGHBOURS
from raft_ray.synthesis.own_streams import own_sources
from raft_ray.synthesis.pool import POOL
from raft_ray.synthesis.rehearsal_writer import REHEARSAL
from raft_ray.synthesis.rewording import REWORDINGS

FILE = "streams.json"
STREAM_SOURCES = (REHEARSAL, NEIGHBOURS, EARLIER_ROWS, POOL)
"""The streams are written in this order. Those of `distill.streams` follow them."""

_STREAMS = TypeAdapter(list[Stream])


def _sources(config: Config) -> list[StreamSource]:
    return [*STREAM_SOURCES, *own_sources(config)]


def training_streams(config: Config, folder: Path, *, has_begun: bool) -> list[Stream]:
    """Returns the streams of the training in `folder`, beginning with the user's table.

    A training that has begun keeps its streams and the sources of their responses. Their other settings follow
    `config`, as far as that describes them.
    """
    planned = {stream.name: stream for stream in config.plan.streams}
    if not (has_begun and (folder / FILE).exists()):
        return list(planned.values())
    fix = "put it back as it was, or start anew with --run-dir"
    try:
        stored = _STREAMS.validate_python(read_json(folder / FILE, fix, kind=list))
    except ValidationError as error:
        raise RaftError(f"{folder / FILE}: is not a list of streams; {fix}") from error
    return [replace(planned.get(stream.name, stream), response=stream.response) for stream in stored]


def write_streams(streams: Sequence[Stream], folder: Path) -> None:
    """Saves the table of streams with which the training in `folder` begins."""
    write_whole(folder / FILE, _STREAMS.dump_json(list(streams), indent=1))


def wanted_sources(config: Config, streams: Sequence[Stream]) -> list[TextSource]:
    """Returns the sources of the texts that a training with `streams` uses, in the order in which they write."""
    names = {stream.name for stream in streams}
    rewordings = [REWORDINGS] if config.distill.rewordings else []
    return [*rewordings, *(source for source in _sources(config) if source.name in names)]


def encode_stream(stream: Stream, synthesis: Synthesis, folder: Path, first: int) -> Iterator[EncodedRow]:
    """Yields the examples in the file of `stream`, numbered from `first` on. Raises `RaftError`."""
    path = folder / f"{stream.name}.jsonl"
    if not path.exists():
        raise RaftError(f"{path}: is missing, and the training there has used it; put it back")
    lines = list(read_examples(path, stream))
    if source := next((each for each in STREAM_SOURCES if each.name == stream.name), None):
        lines = source.select(synthesis.config, lines)
    for number, line in enumerate(lines):
        try:
            yield encode_example(line, stream, synthesis.chat, synthesis.context, first + number)
        except DataError as error:
            raise DataError(f"{path}: example {number + 1}: {error}") from error
