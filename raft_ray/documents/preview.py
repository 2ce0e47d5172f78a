"""Gives the commands that start no model stand-ins for the rows that a run would write about its documents."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raft_ray.config import Config
from raft_ray.documents.aims import choose_aims
from raft_ray.documents.collection import read_collection
from raft_ray.documents.finding import sort_sources
from raft_ray.documents.question_writer import WrittenRow
from raft_ray.documents.store import ROWS, table_lines
from raft_ray.storage.json_files import write_lines


@contextmanager
def previewed_documents(config: Config) -> Iterator[list[str]]:
    """Replaces the documents of `data.train` by stand-in rows during the block, and yields the lines to print.

    A stand-in has a real passage, and one of its answers. Raises `DataError`.
    """
    sources = sort_sources(config.data)
    if not sources.has_documents:
        yield []
        return
    collection = read_collection(sources, config.data)
    aims = [
        (index, aim)
        for index, passage in enumerate(collection.passages)
        for aim in choose_aims(passage, config.data.documents.questions)
    ]
    rows = [
        WrittenRow(index, f'Question {number}, which the model writes about "{aim.part}"?', aim.answer.taught)
        for number, (index, aim) in enumerate(aims, start=1)
    ]
    given = config.data.train
    with tempfile.TemporaryDirectory() as folder:
        write_lines(Path(folder, ROWS), table_lines(rows, collection.passages))
        config.data.train = [*sources.tables, str(Path(folder, ROWS))]
        try:
            note = f"A run writes up to {len(rows):,} questions about them; stand-ins take their place here"
            yield [f"Documents: {collection.describe()}", *collection.notices, note]
        finally:
            config.data.train = given
