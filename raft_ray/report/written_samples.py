"""The report's samples of the texts that a model wrote for training."""

from pathlib import Path

from raft_ray.config.training_plan import OWN_PREFIX
from raft_ray.errors import RaftError
from raft_ray.evaluate.subset import subset
from raft_ray.report.parts import Column, Example, Part
from raft_ray.storage.json_files import read_lines
from raft_ray.synthesis.catalogue import STREAM_SOURCES
from raft_ray.synthesis.own_streams import own_source
from raft_ray.synthesis.rewording import REWORDINGS

SAMPLES = 6


def written_samples(folder: Path) -> list[Part]:
    """Returns report content with a few random examples of each kind of text that a model generated for training.

    The texts, such as reworded questions, are read from the run folder `folder`. Each kind gets a heading.
    """
    parts: list[Part] = []
    own = (own_source(file.stem.removeprefix(OWN_PREFIX)) for file in sorted(folder.glob(f"{OWN_PREFIX}*.jsonl")))
    for source in (REWORDINGS, *STREAM_SOURCES, *own):
        try:
            lines = [line for _, line in read_lines(folder / source.file)]
            examples = [_example(source.show(line)) for line in subset(lines, SAMPLES, 0)]
        except RaftError, LookupError, TypeError:
            parts.append(("absent", f"Left out: `{source.file}` is damaged."))
            continue
        if examples:
            note = f"{source.description} These are {len(examples)} of the {len(lines):,} lines of `{source.file}`."
            parts += [("heading", source.name.capitalize()), ("quiet", note), ("samples", examples)]
    return parts


def _example(cells: dict[str, str]) -> Example:
    (_, prompt), *others = cells.items()
    return Example(prompt, [Column(name, "base", [(text, ())]) for name, text in others])
