"""Turns the entries of `distill.streams` into sources of examples, which the user's own functions write."""

from functools import partial

from raft_ray.config import Config
from raft_ray.config.import_paths import import_function
from raft_ray.config.training_plan import OWN_PREFIX
from raft_ray.errors import ConfigError, DataError, RaftError, first_line
from raft_ray.synthesis.example_lines import encode_example, example_fault
from raft_ray.synthesis.interface import StreamSource, Synthesis, WrittenTexts


def own_sources(config: Config) -> list[StreamSource]:
    """Returns the sources of the streams in `distill.streams`."""
    return [own_source(name) for name in config.distill.streams]


def own_source(name: str) -> StreamSource:
    """Returns the source of the stream `distill.streams.NAME`."""
    return StreamSource(
        f"{OWN_PREFIX}{name}",
        f"Your function wrote these examples for `distill.streams.{name}`.",
        partial(_write, name),
    )


def _write(name: str, synthesis: Synthesis) -> WrittenTexts:
    own, key = synthesis.config.distill.streams[name], f"distill.streams.{name}.examples"
    function, where = import_function(str(own.examples), key), f"{key}={own.examples}"
    stream = own_source(name).stream(synthesis.config)
    contract = "it must yield examples such as {'messages': [{'role': 'user', 'content': ...}], 'answer': ...}"
    try:
        lines = list(function(synthesis))
    except RaftError:
        raise
    except Exception as error:
        raise ConfigError(f"{where}: failed with {type(error).__name__}: {first_line(error)}; {contract}") from error
    for number, line in enumerate(lines, 1):
        if fault := example_fault(line, stream):
            raise DataError(f"{where}: example {number} {fault}; {contract}")
        try:
            encode_example(line, stream, synthesis.chat, synthesis.context)
        except DataError as error:
            raise DataError(f"{where}: example {number}: {error}") from error
    return WrittenTexts(lines, f"{len(lines):,} examples" if lines else "no examples, so the stream is off")
