"""Writes `earlier.jsonl`: the rows of an earlier run, which are rehearsed while its model learns more (`--from`).

If that model is the teacher, the student is held to it on the answers that it was trained on. The first run's base does
not know those answers, so with that teacher they are trained again by their cross-entropy.
"""

import random
from itertools import chain, cycle, islice, zip_longest

import numpy as np

from raft_ray.config import Teaches
from raft_ray.data.answer_kinds import KIND_SAMPLE
from raft_ray.data.taught_rows import TaughtRow, as_rows
from raft_ray.distill.order import RowOrder
from raft_ray.synthesis.example_lines import Line
from raft_ray.synthesis.interface import StreamSource, Synthesis, WrittenTexts
from raft_ray.synthesis.search import RowSearch

MAX_WORDINGS = 3
"""The most wordings in which a row is rehearsed. The teacher must read each of them."""
NEAREST_ROWS = 2
"""This many earlier rows for each new one make up half of the rehearsed examples."""
NEAREST_WORDINGS = 12


def _write(synthesis: Synthesis) -> WrittenTexts:
    config = synthesis.config
    learner = config.learner
    rows = synthesis.earlier_rows
    steps = RowOrder(len(synthesis.rows), learner.global_batch_size, learner.epochs, 0, learner.max_steps).steps
    wanted = steps * config.distill.earlier_rows
    generator = random.Random(config.run.seed)
    by_row = [_row_lines(synthesis, row, generator) for row in generator.sample(rows, min(len(rows), wanted))]
    # Every row gets one wording before any gets a second.
    lines = list(islice(filter(None, chain(*zip_longest(*by_row))), wanted))
    nearest = _nearest_rows(synthesis)
    stressed = [line for row in nearest for line in _row_lines(synthesis, row, generator, NEAREST_WORDINGS)]
    summary = (
        f"{sum(map(bool, by_row)):,} of {len(rows):,} rows are rehearsed, in {len(lines):,} wordings, and the "
        f"{len(nearest):,} that are nearest to a new row more often"
    )
    return WrittenTexts([*lines, *islice(cycle(stressed), len(lines))], summary)


def _nearest_rows(synthesis: Synthesis) -> list[TaughtRow]:
    """Returns the earlier rows whose questions are nearest to a new row's. They are the first to get its answer."""
    rows = synthesis.earlier_rows
    if not rows or synthesis.config.data.teaches is Teaches.skill:
        return []
    search = RowSearch.of(synthesis.config, as_rows(rows))
    new_MD = search.vectors([row.prompt for row in synthesis.rows.sample(KIND_SAMPLE)])
    places = {int(place) for new_D in new_MD for place in np.argsort(search.entries_ND @ new_D)[-NEAREST_ROWS:]}
    return [rows[place] for place in sorted(places)]


def _row_lines(synthesis: Synthesis, row: TaughtRow, generator: random.Random, most: int = MAX_WORDINGS) -> list[Line]:
    """Returns a line for each of a few wordings of `row`, except for those that this run's model cannot read."""
    wordings = generator.sample(list(row.trained.items()), min(len(row.trained), most))
    lines: list[Line] = [
        {"messages": [*row.messages[:-1], row.messages[-1] | {"content": wording}], "answer": answer}
        for wording, answer in wordings
    ]
    return list(filter(synthesis.fits, lines))


EARLIER_ROWS = StreamSource(
    "earlier",
    "Rows of the earlier runs, on which the model is held to the answers that it has learned.",
    _write,
)
