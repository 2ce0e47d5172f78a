"""Stores a source's validated rows on disk, for random access by any process on this node.

Good rows go into an Arrow file as they are checked. Memory use therefore stays flat, and training sees exactly the
checked rows even if the source changes. The digest of a slice shows whether its rows have changed between runs.
"""

import json
import os
import random
import re
import tempfile
from array import array
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from raft_ray.config import DataConfig, Turns
from raft_ray.config.references import shown
from raft_ray.data.chats.messages import Messages
from raft_ray.data.contradictions import Contradictions
from raft_ray.data.files.readers import SourceOffset
from raft_ray.data.files.sources import Source, Split
from raft_ray.data.rows import BadRow, Check, Row, check_rows, iterate
from raft_ray.data.tally import Tally, describe_tally
from raft_ray.errors import DataError
from raft_ray.maths.sequences import common_prefix_length
from raft_ray.storage.files import writing
from raft_ray.storage.hashing import text_hash
from raft_ray.storage.json_files import Unusable

MAX_SLICES = 1024
"""The maximum number of slices that a table is split into."""
_BATCH = 64
"""Rows that are read from disk together."""
_DIGESTS = 2**256
_TEXTS = pa.list_(pa.large_string())
ROW_SCHEMA = pa.schema(
    {
        "line": pa.int64(),
        "messages": pa.list_(pa.struct({"role": pa.string(), "content": pa.large_string()})),
        "answer": pa.large_string(),
        "answers": _TEXTS,
        "choices": _TEXTS,
        "rewrite": pa.large_string(),
        "fused": pa.large_string(),
        "file": pa.string(),
        "unit": pa.string(),
        "teacher_context": pa.large_string(),
        "domain": pa.string(),
    }
)
"""The fields of a `Row`, without its index."""
# A row has this many first messages in common with the one before it in its batch, and stores only the others.
_SCHEMA = ROW_SCHEMA.append(pa.field("shared", pa.int32()))


@dataclass(frozen=True)
class Slice:
    """A contiguous range of rows in a `RowTable`."""

    first: int
    """Index of its first row."""
    count: int
    digest: int = 0
    """The sum of the rows' hashes, used to detect changed data."""


class RowTable:
    """A disk-backed, indexable table of valid rows, with a list of the rejected rows in `bad`.

    It pickles as its file path. Other processes on this node can read it while the original table is alive.
    """

    def __init__(self, path: str = "", count: int = 0) -> None:
        if not path:
            # An anonymous file leaves nothing behind, even if the process is killed.
            self._kept = tempfile.TemporaryFile()  # noqa: SIM115
            path = f"/proc/{os.getpid()}/fd/{self._kept.fileno()}"
        self._path, self._count = path, count
        self.bad: list[BadRow] = []
        self.fused = 0
        """The number of rows with a fused answer."""
        self.rewrites = 0
        """The number of rows with an accepted rewrite."""
        self.contexts = 0
        """The number of rows with a context for the teacher."""
        self.unanswered = 0
        """The number of rows without an answer."""
        self.domains: dict[str, range] = {}
        """The indices of each named domain's rows, which follow each other."""
        self.unread: Counter[str] = Counter()
        """For each unused field, the number of rows with a long text in it. Only each file's first rows count."""
        self.solutions: Counter[str] = Counter()
        """For each field in `unread`, the number of rows in which it gives the answer away."""
        self.notices: list[str] = []
        """Lines that tell the user how the source was read, and which of its rows contradict each other."""
        self.tally: Counter[Tally] = Counter()
        """Counts of the messages and rows that were changed or dropped during reading."""
        self._later_turns = array("q")
        """The indices of the rows that continue the chat of the row before them."""

    def __reduce__(self) -> tuple[Any, ...]:
        return RowTable, (self._path, self._count)

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, index: int) -> Row:
        return next(self.rows(index, 1))

    def __iter__(self) -> Iterator[Row]:
        return self.rows(0, self._count)

    def rows(self, first: int, count: int) -> Iterator[Row]:
        """`count` rows from index `first` on. Raises `IndexError` where there are fewer."""
        if not 0 <= first <= first + count <= self._count:
            raise IndexError(f"rows {first} to {first + count - 1} of {self._count}")
        place = first
        while place < first + count:
            skipped, batch = place % _BATCH, self._file.get_batch(place // _BATCH)
            wanted = batch.slice(skipped, first + count - place).drop_columns(["shared", "messages"])
            for record, chat in zip(wanted.to_pylist(), _chats(batch, skipped, len(wanted)), strict=True):
                yield Row(index=place, messages=chat, **record)
                place += 1

    def chat_starts(self, config: DataConfig) -> Sequence[int]:
        """Returns the index of the first row of each conversation in the table.

        A multi-turn conversation gives consecutive rows, one per trained reply. A single question is a conversation of
        its own.
        """
        if config.turns is Turns.last or not self._later_turns:
            return range(len(self))
        return tuple(np.setdiff1d(np.arange(len(self)), self._later_turns).tolist())

    def sample(self, count: int) -> list[Row]:
        """Returns up to `count` rows in their order, drawn at random but the same at every call."""
        return [self[index] for index in sorted(random.Random(0).sample(range(len(self)), min(count, len(self))))]

    def chats(self) -> Iterator[Messages]:
        """Yields each row's prompt messages in order, which is faster than building whole `Row` objects."""
        for first in range(0, self._count, _BATCH):
            yield from _chats(self._file.get_batch(first // _BATCH), 0, _BATCH)

    def slices(self, batch: int, most: int = MAX_SLICES) -> list[Slice]:
        """Splits the table into slices of `batch` rows, doubling that size until there are at most `most` slices."""
        size = batch
        while self._count > size * most:
            size *= 2
        parts = [(first, min(size, self._count - first)) for first in range(0, self._count, size)]
        return [Slice(first, count, sum(map(digest, self.rows(first, count))) % _DIGESTS) for first, count in parts]

    def _count_good_rows(self, found: Iterable[Row | BadRow]) -> Iterator[Row]:
        """Yields the good rows of `found` and updates the table's counts. Bad rows are appended to `self.bad`."""
        before: Messages = []
        for row in found:
            if isinstance(row, BadRow):
                self.bad.append(row)
                continue
            if _continues(before, row.messages):
                self._later_turns.append(self._count)
            before = row.messages
            if row.domain:
                first = self.domains[row.domain].start if row.domain in self.domains else self._count
                self.domains[row.domain] = range(first, self._count + 1)
            self._count += 1
            self.unanswered += row.is_unanswerable
            self.fused += row.fused is not None
            self.rewrites += row.rewrite is not None
            self.contexts += row.teacher_context is not None
            yield row

    def without(self, indices: Collection[int]) -> RowTable:
        """Returns a new table without the rows at `indices`, renumbered consecutively."""
        rest = RowTable()
        rest.bad = self.bad
        rest.write(row for row in self if row.index not in indices)
        return rest

    def answered(self) -> RowTable:
        """Returns the rows that have an answer, which is this table itself if all do."""
        return self.without({row.index for row in self if row.is_unanswerable}) if self.unanswered else self

    def passes(self, check: Check) -> bool:
        """Returns whether `check` accepts every row."""
        return not any(isinstance(row, BadRow) for row in _checked_rows(self, check))

    def checked(self, check: Check) -> RowTable:
        """Returns a new table, in which the rows that `check` refuses are among the bad ones."""
        rest = RowTable()
        rest.unread, rest.solutions, rest.notices, rest.tally = self.unread, self.solutions, self.notices, self.tally
        rest.write(_checked_rows(self, check))
        rest.bad = sorted([*self.bad, *rest.bad], key=lambda row: (row.file, row.line))
        return rest

    def write(self, found: Iterable[Row | BadRow]) -> None:
        """Writes the good rows to the table's file, and collects the bad ones in `self.bad`."""
        taken = self._count_good_rows(found)
        with writing(tempfile.gettempdir()), pa.ipc.new_file(self._path, _SCHEMA) as file:
            while batch := list(islice(taken, _BATCH)):
                file.write(pa.RecordBatch.from_pylist(list(_stored(batch)), schema=_SCHEMA))

    @cached_property
    def _file(self) -> pa.RecordBatchFileReader:
        # Not mapped into memory: pages that were read would count as this process's own.
        return pa.ipc.open_file(pa.OSFile(self._path))


def _continues(before: Messages, chat: Messages) -> bool:
    """Returns whether `chat` is `before` with more turns. Replies are not compared, since they lose their thinking."""
    pairs = zip(before, chat, strict=False)
    return 0 < len(before) < len(chat) and all(one == other or one["role"] == "assistant" for one, other in pairs)


def _stored(rows: list[Row]) -> Iterator[dict[str, Any]]:
    before: Messages = []
    for row in rows:
        shared = common_prefix_length(before, row.messages) if len(before) < len(row.messages) else 0
        yield vars(row) | {"shared": shared, "messages": row.messages[shared:]}
        before = row.messages


def _chats(batch: pa.RecordBatch, first: int, count: int) -> Iterator[Messages]:
    """Yields the full message lists of `count` rows of an Arrow batch, starting at row `first`.

    A stored row omits the leading messages that it shares with the previous row, so they are restored here.
    """
    shared, start = batch["shared"].to_numpy(), first
    while shared[start]:
        start -= 1
    chat: Messages = []
    for at, rest in enumerate(batch["messages"][start : first + count].to_pylist(), start):
        chat = chat[: shared[at]] + rest
        if at >= first:
            yield chat


def _checked_rows(table: RowTable, check: Check) -> Iterator[Row | BadRow]:
    refused = 0
    for row in table:
        try:
            check(replace(row, index=row.index - refused) if refused else row)
        except (Unusable, DataError) as error:
            refused += 1
            yield BadRow.of(SourceOffset(row.line, row.unit, row.file), error)
        else:
            yield row


def read_table(
    source: Source,
    config: DataConfig,
    *,
    split: Split,
    check: Check | None = None,
    thinking: bool = False,
    prompts_alone: bool = False,
) -> RowTable:
    """Reads and validates the rows of `source` in one pass, and returns them as a table.

    Args:
        check: an extra validator for each row.
        thinking: whether the reasoning of answers is trained on.
        prompts_alone: whether a training row may lack an answer.

    Raises:
        DataError: if the source is missing, of an unknown kind or broken, or if `check_rows` rejects its rows.

        >>> rows = read_table("domain:chemistry", DataConfig(limit=3), split="train")
        >>> len(rows), rows[2].where, rows.bad
        (3, 'row 3', [])
    """
    table = RowTable()
    contradictions = Contradictions()

    def found() -> Iterator[Row | BadRow]:
        for domain, own in named_sources(source, config, split).items():
            first, before = len(table), len(table) + len(table.bad)
            placed = partial(_in_domain, domain, own, first)
            rows = iterate(
                own,
                config,
                split=split,
                unread=table.unread,
                check=check and partial(_check_placed, check, placed),
                tally=table.tally,
                thinking=thinking,
                prompts_alone=prompts_alone,
                notices=table.notices,
                solutions=table.solutions,
            )
            yield from map(placed, rows)
            if domain and len(table) + len(table.bad) == before:
                raise DataError(f"data.{split}={own}: the data set is empty; add rows, or leave {domain} out")

    with _under_domain_keys(source, config, split):
        table.write(map(contradictions.add, found()))
        if not (table or table.bad) and (reasons := describe_tally(table.tally)):
            raise DataError(f"data.{split}={source}: no example is left: {'; '.join(reasons)}; add rows to learn from")
        check_rows(table, table.bad, config, source, split)
    table.notices += filter(None, [*describe_tally(table.tally), contradictions.describe(table.__getitem__)])
    return table


def named_sources(source: Source, config: DataConfig, split: Split) -> Mapping[str, Source]:
    """Returns the parts of `source` by the name of their domain. A source without domains has the empty name.

    Example:
        >>> named_sources(["math/test.jsonl", "law/test.jsonl"], DataConfig(), "test")
        {'math-test': 'math/test.jsonl', 'law-test': 'law/test.jsonl'}
    """
    if source == list((domains := config.domain_sources(split)).values()):
        return domains
    if split == "train" or isinstance(source, str) or len(set(source)) < 2:
        return {"": source}
    paths = {each: Path(shown(each)) for each in source}
    names = [path.stem for path in paths.values()]
    if len(set(names)) < len(names):
        names = [f"{path.parent.name}-{path.stem}" for path in paths.values()]
    names = [re.sub(r"\W+", "-", name).strip("-") for name in names]  # A dot would divide a measure's path.
    if len(set(filter(None, names))) < len(names):
        names = [f"{name}-{number}".strip("-") for number, name in enumerate(names, 1)]
    return dict(zip(names, paths, strict=True))


@contextmanager
def _under_domain_keys(source: Source, config: DataConfig, split: Split) -> Iterator[None]:
    """Makes a `DataError` about sources of `data.domains` name the keys that the user has set."""
    domains = config.domain_sources(split)
    try:
        yield
    except DataError as error:
        if source != list(domains.values()):
            raise
        keys = {own: f"data.domains.{name}.{split}={own}" for name, own in domains.items()}
        message = str(error)
        for value, named in [*keys.items(), (source, " ".join(keys.values()))]:
            message = message.replace(f"data.{split}={value}:", f"{named}:", 1)
        raise type(error)(message) from error


def _check_placed(check: Check, placed: Callable[[Row], Any], row: Row) -> None:
    check(placed(row))


def _in_domain(domain: str, source: Source, first: int, row: Row | BadRow) -> Row | BadRow:
    """Returns a domain's row as the table has it, in which `first` good rows of other domains precede it."""
    if not domain:
        return row
    row = replace(row, file=row.file or shown(source))
    return replace(row, index=first + row.index, domain=domain) if isinstance(row, Row) else row


def digest(row: Row) -> int:
    """Returns a hash of a row's index, messages and answers."""
    text = json.dumps([row.index, row.messages, row.answer, row.answers, row.rewrite, row.fused], ensure_ascii=False)
    return int(text_hash(text), 16)
