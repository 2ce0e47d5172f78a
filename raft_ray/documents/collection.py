"""Reads all documents of a run into passages, and says what was read and what was left out."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from zipfile import BadZipFile

from raft_ray.config import DataConfig
from raft_ray.data.files.sources import records
from raft_ray.documents.blocks import Document, TooLargeError, UnreadableError, single_spaced
from raft_ray.documents.finding import Sources, text_field
from raft_ray.documents.omissions import finished
from raft_ray.documents.passages import DocumentPassage, split_passages
from raft_ray.documents.plain_text import text_blocks
from raft_ray.documents.reading import READERS, check_size, read_document
from raft_ray.errors import DataError
from raft_ray.matching.normalise import count_words
from raft_ray.system.printable import SHOWN, some


@dataclass
class Collection:
    """The passages of a run's documents."""

    passages: list[DocumentPassage] = field(default_factory=list)
    files: int = 0
    pages: int = 0
    notices: list[str] = field(default_factory=list)
    """A line for each file that was left out, in whole or in part."""

    def describe(self) -> str:
        """Counts the files, pages, passages and words."""
        pages = f" with {_counted(self.pages, 'PDF page')}" if self.pages else ""
        words = sum(count_words(passage.body) for passage in self.passages)
        return f"{_counted(self.files, 'file')}{pages}: {_counted(len(self.passages), 'passage')}, {words:,} words"


def read_collection(
    sources: Sources, config: DataConfig, progress: Callable[[int, int], None] = lambda done, total: None
) -> Collection:
    """Reads the documents among `sources`. A passage that repeats another is kept once.

    Raises:
        DataError: if a file is above a limit, or if no file has any text.
    """
    collection = Collection()
    passages: list[DocumentPassage] = []
    try:
        for path in sources.files:  # Every size is checked before the first file is read.
            with suppress(OSError, BadZipFile):
                check_size(path)
        for done, path in enumerate(sources.files):
            progress(done, len(sources.files))
            try:
                document = read_document(path, config.encoding)
            except UnreadableError as error:
                collection.notices.append(f"{path}: left out, since it {error}")
                continue
            collection.files += 1
            collection.pages += document.pages
            collection.notices += (f"{path}: {notice}" for notice in document.notices)
            passages += split_passages(document)
    except TooLargeError as error:
        raise DataError(f"data.train: {path} {error}") from error
    progress(len(sources.files), len(sources.files))
    for table in sources.text_tables:
        collection.files += 1
        for document in _table_documents(table, config, collection.notices):
            passages += split_passages(document)
    if sources.left_out:
        collection.notices.append(f"left out for the file type: {some(sources.left_out)}; {' '.join(READERS)} are read")
    if sources.about:
        collection.notices.append(f"left out as test data, settings or notes about the folder: {some(sources.about)}")
    first = {passage.text: passage for passage in reversed(passages)}
    collection.passages = [passage for passage in passages if first[passage.text] is passage]
    if repeated := len(passages) - len(first):
        collection.notices.append(f"passages that repeat another, and are read once: {repeated:,}")
    if not passages:
        raise DataError(f"data.train={config.train}: no document has text ({'; '.join(collection.notices[:SHOWN])})")
    return collection


def _table_documents(table: str, config: DataConfig, notices: list[str]) -> Iterator[Document]:
    """Yields a document for each row of a table of texts. A field `title` gives its title."""
    unread = []
    omitted: list[str] = []
    for place, record in records(table, config, "train"):
        name = text_field(record)
        if not isinstance(record, dict) or name is None or not (blocks := text_blocks(record[name])):
            unread.append(place.line)
            continue
        title = next((value for key, value in record.items() if key.lower() == "title" and value), Path(table).stem)
        document = finished(Document(f"{table}, {place}", blocks, single_spaced(str(title))))
        omitted += (f"{document.file}: {notice}" for notice in document.notices)
        yield from [document] if document.blocks else []
    notices += omitted[:SHOWN]
    if len(omitted) > SHOWN:
        notices.append(f"{table}: parts of further rows are left out likewise: {len(omitted) - SHOWN:,}")
    if unread:
        notices.append(f"{table}: these rows have no text, and are left out: {some(unread)}")


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
