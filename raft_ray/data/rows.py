"""Rows to train and test on: what a source holds as `Row`s, and of each bad row what is wrong with it.

    source ── sources, files ──> records ── record, check ──> good rows ──> a list, or a `RowTable` on disk
                                                 └──────────> bad rows

Knows nothing about models: lengths come from a function that the caller passes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sized
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import Path
from typing import Any

from raft_ray.config import ColumnsConfig, DataConfig, OnBadRow
from raft_ray.config.references import leaves
from raft_ray.data.examples import ExampleReader
from raft_ray.data.messages import Messages
from raft_ray.data.readers import SourceOffset, ending
from raft_ray.data.record import MISCOUNTED, is_numbered, unread_fields
from raft_ray.data.shapes import DOCUMENT
from raft_ray.data.sources import DOMAIN, Source, Split, records
from raft_ray.data.tally import Tally
from raft_ray.data.tools import TOOLS, last_question
from raft_ray.errors import DataError
from raft_ray.json_files import Unusable, write_lines
from raft_ray.matching.normalise import count_words
from raft_ray.printable import one_line

CountTokens = Callable[[Messages, str], tuple[int, int]]

_SHOWN = 5
"""Reasons that a message names."""
_REASON = 500
"""Characters of a reason at most: names of fields, which it may quote, can be of any length."""
LONG = 20
"""Words of an answer beyond which hardly any response has it word for word."""
LOOKED_AT = 64
"""Rows at the beginning of each file whose unread fields are counted."""
_CHARACTERS = 64
"""Of a longer text, so many characters for each token allowed are counted first."""


@dataclass(frozen=True)
class Row:
    """One question with its gold answer."""

    index: int
    """0-based position among the good rows."""
    line: int
    """1-based line or row number in its file."""
    messages: Messages
    """The chat before the answer, `role` and `content` each; the last message is the user's or a tool's."""
    answer: str
    """The gold answer y; in a file with `prompt` and `fused` alone, the fused answer."""
    answers: list[str]
    """Every answer that counts as right, the gold answer first."""
    choices: list[str] | None = None
    """The choices of a test question, the gold answer among them; none where the row names none."""
    rewrite: str | None = None
    """The accepted rewrite ỹ of a refined file (Eqs. 1-3); none elsewhere, and where the gold answer stays."""
    fused: str | None = None
    """ŷ of a refined file, or of a file made elsewhere with a `fused` field (Eq. 4); none elsewhere."""
    file: str = ""
    """Where it stands, if the source has several files."""
    unit: str = field(default="row", compare=False)
    """What `line` counts: `line` or `row`."""

    @property
    def prompt(self) -> str:
        """The question: the content of the user's last message."""
        return self.messages[last_question(self.messages)]["content"]

    @property
    def where(self) -> str:
        """Such as `row 3`, in words that follow the source."""
        return str(SourceOffset(self.line, self.unit, self.file))


@dataclass(frozen=True)
class BadRow(SourceOffset):
    """The place of a row that cannot be used."""

    reason: str = ""
    """What is wrong with it, in one line."""

    @classmethod
    def of(cls, place: SourceOffset, error: Exception) -> BadRow:
        return cls(**vars(place), reason=one_line(str(error))[:_REASON])


Check = Callable[[Row], None]
"""Raises `DataError` for a row that cannot be used although it is one, such as for its length."""


def too_long_to_match(rows: Iterable[Row]) -> int:
    """How many of the rows have no right answer of up to `LONG` words."""
    return sum(min(map(count_words, row.answers)) > LONG for row in rows)


def iterate(
    source: Source,
    config: DataConfig,
    *,
    split: Split,
    unread: Counter[str],
    check: Check | None = None,
    tally: Counter[Tally] | None = None,
    thinking: bool = False,
) -> Iterator[Row | BadRow]:
    """Yields the examples of `source`, good and bad. It ends after `data.limit` good ones of the training set.

    Args:
        unread: counts the fields with passages that no row has.
        check: what a good row must pass besides.
        tally, thinking: as for `ExampleReader`.

    Raises:
        DataError: if the source is missing, of an unknown kind or broken.
    """
    limit = config.limit if split == "train" else None
    index, numbered = 0, dict[str, bool]()
    reader = ExampleReader(config, Counter() if tally is None else tally, is_test=split == "test", thinking=thinking)
    # Validation questions, which are read as test questions, may lack what these have.
    absent = _named(config.columns, split) if source == getattr(config, split) else {}
    for place, record in records(source, config, split):
        # A preset's test questions have names of their own, whatever those of a user's rows. Without a file the source
        # is a single one.
        columns = ColumnsConfig() if (place.file or "".join(source)).startswith(DOMAIN) else config.columns
        try:
            if isinstance(record, Unusable):
                raise record
            record = _with_parts(record)
            examples = list(reader.read(record, columns))
        except (Unusable, DataError) as error:
            yield BadRow.of(place, error)
            continue
        if not examples:
            continue
        if columns is config.columns and examples[-1]["fused"] is None:  # others have names of their own
            absent = {name: key for name, key in absent.items() if name not in record}
            if place.line <= LOOKED_AT:
                unread.update(name for name in unread_fields(record, examples[-1]) if name != columns.reasoning)
        else:
            absent = {}
        for fields in examples:
            row = Row(index=index, **vars(place), **fields)
            try:
                if check:
                    check(row)
            except (Unusable, DataError) as error:
                yield BadRow.of(place, error)
                continue
            way = is_numbered(record, columns, row.answer)
            if way is not None and numbered.setdefault(place.file, way) != way:
                raise DataError(
                    f"data.{split}={source}: {place}: some answers are the number of a choice, and others may be its "
                    "text; write them as letters, or as numbers in JSON"
                )
            yield row
            index += 1
            if index == limit:
                break
        if index == limit:
            break
    if index and absent:
        name, key = next(iter(absent.items()))
        raise DataError(
            f"data.columns.{key}={name}: no row of data.{split}={source} has this field; name another, or leave the "
            "key out"
        )


def _with_parts(record: dict[str, Any]) -> dict[str, Any]:
    """Returns the record with the parts of its objects as fields of their own, such as `answer.value`."""
    for name, value in (found := list(record.items())):
        if isinstance(value, dict):
            found += [(f"{name}.{part}", each) for part, each in value.items()]
    return dict(found)


def _named(columns: ColumnsConfig, split: Split) -> dict[str, str]:
    """Fields that rows may lack, but not all of them: those that the user has named, each with its key."""
    keys = ("input", "reasoning") if split == "train" else ("answers", "choices")
    return {name: key for key in keys for _, name in leaves(getattr(columns, key)) if name not in (None, key)}


def check_rows(rows: Sized, bad: list[BadRow], config: DataConfig, source: Source, split: Split) -> None:
    """Raise `DataError`, in one line, for a source without a good row, and for any bad one unless `data.on_bad_row` is
    `skip` and it casts no doubt on the others."""
    where = f"data.{split}={source}"
    if not rows and not bad:
        raise DataError(f"{where}: the data set is empty; each row needs a prompt and an answer")
    if not rows:
        fix = "repair them, or name the fields to read with data.columns.prompt=NAME data.columns.answer=NAME"
        if ending(Path(bad[0].file or str(source))).startswith((".csv", ".tsv")):
            fix += "; a table's first line is its header, with no title above it"
        if all(row.reason.startswith(DOCUMENT) for row in bad):
            fix = (
                "write questions and answers about the documents, by hand or with a language model, and train on those"
            )
            if "," in bad[0].reason.removeprefix(DOCUMENT):
                fix += "; if the rows have both, name them with data.columns.prompt=NAME data.columns.answer=NAME"
        elif all("chat template" in row.reason or "not trained on" in row.reason for row in bad):
            # The fields were found, and each reason has its own fix.
            raise DataError(f"{where}: none of its rows can be used ({_some(bad)})")
        raise DataError(f"{where}: none of its rows can be used ({_some(bad)}); {fix}")
    miscounted = any(MISCOUNTED in row.reason for row in bad)
    if bad and (config.on_bad_row is OnBadRow.error or miscounted):
        fix = "count so in all rows" if miscounted else "repair them, or leave them out with data.on_bad_row=skip"
        raise DataError(f"{where}: {len(bad)} of {len(bad) + len(rows)} rows cannot be used ({_some(bad)}); {fix}")


def with_source(bad: Iterable[BadRow], source: Source) -> list[BadRow]:
    """Bad rows that each say of which source they are, for a list of several sources' rows."""
    return [replace(row, file=row.file or str(source)) for row in bad]


def write_bad_rows(bad: Iterable[BadRow], path: str | Path) -> None:
    """Write a JSON object per bad row (`line`, `reason`, perhaps `file`) anew to `path`; makes its folder."""
    path = Path(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    lines = ({**({"file": row.file} if row.file else {}), "line": row.line, "reason": row.reason} for row in bad)
    write_lines(path, lines)


def _some(bad: list[BadRow]) -> str:
    """The first few reasons, each with its first row and the number of others that have it."""
    first = {row.reason: row for row in reversed(bad)}
    counts = Counter(row.reason for row in bad)
    shown = [
        f"{first[reason]}{f' and {others:,} more' if (others := count - 1) else ''}: {reason}"
        for reason, count in islice(counts.items(), _SHOWN)
    ]
    return "; ".join(shown) + ("; ..." if len(counts) > _SHOWN else "")


def length_check(config: DataConfig, count_tokens: CountTokens) -> Check:
    """What refuses rows beyond `data.max_prompt` or `data.max_answer`, which bounds each of the answers and choices.

    `count_tokens(messages, answer)` gives the tokens of the prompt (chat template included) and of the answer. Of a
    text of megabytes, which would take minutes and gigabytes, the beginning is counted first: where that alone has more
    than twice the tokens allowed, so has the whole.
    """
    most_prompt, most_answer = _CHARACTERS * config.max_prompt, _CHARACTERS * config.max_answer

    def check(row: Row) -> None:
        names: dict[str | None, str] = dict.fromkeys(row.choices or [], "one of the choices")
        # A row may name hundreds, most of which are short: a token is a byte or more.
        long = [text for text in row.answers if 2 * len(text.encode()) > config.max_answer]
        names |= dict.fromkeys(long, "one of the answers")
        names |= {row.rewrite: "rewrite", row.fused: "fused answer", row.answer: "answer"}
        begun = [
            message if message["role"] == TOOLS else {**message, "content": message["content"][:most_prompt]}
            for message in row.messages
        ]
        for text in filter(None, names):
            prompt, answer = count_tokens(begun, text[:most_answer])
            more = "more than " if begun != row.messages or len(text) > most_answer else ""
            if more and prompt <= 2 * config.max_prompt and answer <= 2 * config.max_answer:
                more, (prompt, answer) = "", count_tokens(row.messages, text)
            if prompt > config.max_prompt:
                raise DataError(f"prompt has {more}{prompt} tokens, data.max_prompt is {config.max_prompt}")
            if answer > config.max_answer:
                raise DataError(f"{names[text]} has {more}{answer} tokens, data.max_answer is {config.max_answer}")

    return check
