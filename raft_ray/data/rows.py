"""Reads a source as `Row`s for training and testing, and records why each bad row was rejected.

    source ── sources, files ──> records ── record, check ──> good rows ──> a list, or a `RowTable` on disk
                                                 └──────────> bad rows

Knows nothing about models: lengths come from a function that the caller passes.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sized
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import Path

from raft_ray.config import ColumnsConfig, DataConfig, OnBadRow
from raft_ray.config.references import leaves
from raft_ray.data.chats.messages import Messages
from raft_ray.data.chats.tools import TOOLS, last_question
from raft_ray.data.files.readers import SourceOffset, ending
from raft_ray.data.files.sources import Source, Split
from raft_ray.data.standard_records import standard_records
from raft_ray.data.tables.answer_leaks import reveals_answer
from raft_ray.data.tables.examples import ExampleReader, context_field
from raft_ray.data.tables.record import MISCOUNTED, answer_fields, is_numbered, unread_fields
from raft_ray.data.tables.shapes import DOCUMENT
from raft_ray.data.tally import Tally
from raft_ray.errors import DataError
from raft_ray.matching.normalise import count_words
from raft_ray.storage.json_files import Unusable, write_lines
from raft_ray.system.printable import one_line

CountTokens = Callable[[Messages, str], tuple[int, int]]

_SHOWN = 5
"""The maximum number of distinct reasons in an error message about bad rows."""
_MAX_REASON_LENGTH = 500
"""The maximum length of a bad row's reason in characters. It may quote field names of any length."""
MAX_VERBATIM_WORDS = 20
"""Answers with more words than this rarely appear verbatim in a response."""
UNREAD_SAMPLE_ROWS = 64
"""The number of leading rows of each file that are checked for unread fields."""
_CHARS_PER_TOKEN = 64
"""The length check first tokenizes only this many characters per allowed token, to reject huge texts quickly."""


@dataclass(frozen=True)
class Row:
    """A validated training or test example: a chat that asks a question, and the data set's (gold) answer."""

    index: int
    """0-based position among the good rows."""
    line: int
    """1-based line or row number in its file."""
    messages: Messages
    """The chat before the answer, `role` and `content` each; the last message is the user's or a tool's."""
    answer: str
    """The gold answer y; in a file with `prompt` and `fused` alone, the fused answer. See `is_unanswerable`."""
    answers: list[str]
    """Every answer that counts as right, the gold answer first."""
    choices: list[str] | None = None
    """The choices of a test question, the gold answer among them; none where the row names none."""
    rewrite: str | None = None
    """The accepted rewrite ỹ of a refined file (Eqs. 1-3); none elsewhere, and where the gold answer stays."""
    fused: str | None = None
    """The fused answer ŷ (Eq. 4) from a refined file or any file with a `fused` field, otherwise None."""
    file: str = ""
    """The row's file if the source has several files, otherwise empty."""
    unit: str = field(default="row", compare=False)
    """What `line` counts: `line` or `row`."""
    teacher_context: str | None = None
    """A text that the teacher reads in the place of the answer, and that the student never sees."""
    domain: str = ""
    """The name of its entry in `data.domains`, or of its source in a list of test sources. Otherwise it is empty."""

    @property
    def prompt(self) -> str:
        """The question: the content of the user's last message."""
        return self.messages[last_question(self.messages)]["content"]

    @property
    def is_unanswerable(self) -> bool:
        """Whether the row has no `answers`. A model should decline such a test question, and only a teacher teaches
        such a training row."""
        return not self.answer

    @property
    def where(self) -> str:
        """The row's position in its source for use in messages, such as `row 3`."""
        return str(SourceOffset(self.line, self.unit, self.file))


@dataclass(frozen=True)
class BadRow(SourceOffset):
    """A data row that was rejected while reading: its file, its line number and the reason."""

    reason: str = ""
    """What is wrong with it, in one line."""

    @classmethod
    def of(cls, place: SourceOffset, error: Exception) -> BadRow:
        return cls(**vars(place), reason=one_line(str(error))[:_MAX_REASON_LENGTH])


Check = Callable[[Row], None]
"""An extra validator that raises `DataError` for a well-formed but unusable row, such as one that is too long."""


def too_long_to_match(rows: Iterable[Row]) -> int:
    """Counts the rows whose correct answers all have more than `MAX_VERBATIM_WORDS` words."""
    return sum(min(map(count_words, row.answers), default=0) > MAX_VERBATIM_WORDS for row in rows)


def iterate(
    source: Source,
    config: DataConfig,
    *,
    split: Split,
    unread: Counter[str],
    check: Check | None = None,
    tally: Counter[Tally] | None = None,
    thinking: bool = False,
    prompts_alone: bool = False,
    notices: list[str] | None = None,
    solutions: Counter[str] | None = None,
) -> Iterator[Row | BadRow]:
    """Reads a data source, and yields a `Row` for each valid example and a `BadRow` for each rejected one.

    A training set ends after `data.limit` valid examples.

    Args:
        unread: updated with counts of the fields whose passages were not used.
        check: an extra validator for each row.
        tally, thinking, prompts_alone: as for `ExampleReader`.
        notices: extended by a line for each table whose question and answer columns were inferred.
        solutions: updated with counts of the fields in `unread` that give the answer away.

    Raises:
        DataError: if the source is missing, of an unknown kind or broken.
    """
    limit = config.limit if split == "train" else None
    index, numbered, has_answers = 0, dict[str, bool](), False
    tally = Counter() if tally is None else tally
    solutions = Counter() if solutions is None else solutions
    reader = ExampleReader(config, tally, is_test=split == "test", thinking=thinking, prompts_alone=prompts_alone)
    # Validation data is read as the test split, but need not have the test data's configured columns.
    absent = _named(config.columns, split) if source == getattr(config, split) else {}
    notices = [] if notices is None else notices
    for standard in standard_records(source, config, split, notices, whole_lists=split == "train"):
        place, record, columns = standard.place, standard.fields, standard.columns
        try:
            if isinstance(record, Unusable):
                raise record
            examples = list(reader.read(record, columns, is_list=standard.tally[Tally.whole_list] > 0))
        except (Unusable, DataError) as error:
            yield BadRow.of(place, error)
            continue
        if not examples:
            continue
        has_answers = has_answers or bool(examples[-1]["answer"] or answer_fields(record, columns))
        if split == "test":  # Every accepted answer counts there.
            del standard.tally[Tally.alternatives]
        tally.update(standard.tally)
        if not standard.is_built_in and examples[-1]["fused"] is None:  # Domains and refined rows have fixed names.
            absent = {name: key for name, key in absent.items() if name not in record}
            if place.line <= UNREAD_SAMPLE_ROWS:
                read = (columns.reasoning, examples[-1].get("teacher_context") and context_field(record, columns))
                names = [name for name in unread_fields(record, examples[-1]) if name not in read]
                unread.update(names)
                solutions.update(name for name in names if reveals_answer(name, record[name], examples[-1]["answers"]))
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
    if index and not (has_answers or prompts_alone):
        raise DataError(
            f"data.{split}={source}: none of its rows has an answer field; add one, or name the fields to read with "
            "data.columns.prompt=NAME data.columns.answer=NAME"
        )
    if index and absent:
        name, key = next(iter(absent.items()))
        raise DataError(
            f"data.columns.{key}={name}: no row of data.{split}={source} has this field; name another, or leave the "
            "key out"
        )


def _named(columns: ColumnsConfig, split: Split) -> dict[str, str]:
    """Returns the optional columns that the user named for this split, as a map to their `data.columns` keys.

    The keys are `input`, `reasoning` and `teacher_context` for training, and `answers` and `choices` for testing. At
    least one row must have each such column.
    """
    keys = ("input", "reasoning", "teacher_context") if split == "train" else ("answers", "choices")
    return {name: key for key in keys for _, name in leaves(getattr(columns, key)) if name not in (None, key)}


def check_rows(rows: Sized, bad: list[BadRow], config: DataConfig, source: Source, split: Split) -> None:
    """Checks that the rows read from a source are usable as a whole.

    Raises:
        DataError: with a one-line message, if there is no good row or any bad row. `data.on_bad_row=skip` allows bad
            rows, unless they suggest that the other rows were misread too.
    """
    where = f"data.{split}={source}"
    if not rows and not bad:
        raise DataError(f"{where}: the data set is empty; each row needs a prompt and an answer")
    if not rows:
        fix = "repair them, or name the fields to read with data.columns.prompt=NAME data.columns.answer=NAME"
        if ending(Path(bad[0].file or str(source))).startswith((".csv", ".tsv")):
            fix += "; a table needs a header that names its columns"
        if all(row.reason.startswith(DOCUMENT) for row in bad):
            fix = "a model writes questions about documents that data.train names as local files (docs/data.md)"
            if "," in bad[0].reason.removeprefix(DOCUMENT):
                fix += "; if the rows have both, name them with data.columns.prompt=NAME data.columns.answer=NAME"
        elif all("chat template" in row.reason or "not trained on" in row.reason for row in bad):
            # The fields were found, and each reason has its own fix.
            raise DataError(f"{where}: none of its rows can be used ({_summarise_reasons(bad)})")
        raise DataError(f"{where}: none of its rows can be used ({_summarise_reasons(bad)}); {fix}")
    miscounted = any(MISCOUNTED in row.reason for row in bad)
    if bad and (config.on_bad_row is OnBadRow.error or miscounted):
        fix = (
            "fix the numbering in all rows"
            if miscounted
            else "repair them, or leave them out with data.on_bad_row=skip"
        )
        raise DataError(
            f"{where}: {len(bad)} of {len(bad) + len(rows)} rows cannot be used ({_summarise_reasons(bad)}); {fix}"
        )


def with_source(bad: Iterable[BadRow], source: Source) -> list[BadRow]:
    """Sets `source` as the `file` of bad rows that have none, so that several sources can be listed together."""
    return [replace(row, file=row.file or str(source)) for row in bad]


def write_bad_rows(bad: Iterable[BadRow], path: str | Path) -> None:
    """Overwrites `path` with one JSON line per bad row (`line`, `reason`, optionally `file`), creating its folder."""
    path = Path(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    lines = ({**({"file": row.file} if row.file else {}), "line": row.line, "reason": row.reason} for row in bad)
    write_lines(path, lines)


def _summarise_reasons(bad: list[BadRow]) -> str:
    """Summarises in one line why rows were rejected: the first few reasons, each with its first row and count."""
    first = {row.reason: row for row in reversed(bad)}
    counts = Counter(row.reason for row in bad)
    shown = [
        f"{first[reason]}{f' and {others:,} more' if (others := count - 1) else ''}: {reason}"
        for reason, count in islice(counts.items(), _SHOWN)
    ]
    return "; ".join(shown) + ("; ..." if len(counts) > _SHOWN else "")


def length_check(config: DataConfig, count_tokens: CountTokens) -> Check:
    """Returns a validator that rejects rows longer than `data.max_prompt` or `data.max_answer` tokens.

    `data.max_answer` applies to every answer and choice. Tokenizing megabytes of text would take minutes and gigabytes,
    so a prefix is counted first: if it has more than twice the allowed tokens, the row is rejected.

    Args:
        count_tokens: maps `(messages, answer)` to the token counts of the prompt (with chat template) and the answer.
    """
    most_prompt, most_answer = _CHARS_PER_TOKEN * config.max_prompt, _CHARS_PER_TOKEN * config.max_answer

    def check(row: Row) -> None:
        names: dict[str | None, str] = dict.fromkeys(row.choices or [], "one of the choices")
        # A row may have hundreds of answers. Short ones need no tokenizing, since a token is at least a byte.
        long = [text for text in row.answers if 2 * len(text.encode()) > config.max_answer]
        names |= dict.fromkeys(long, "one of the answers")
        names |= {row.rewrite: "rewrite", row.fused: "fused answer", row.answer: "answer"}
        begun = [
            message if message["role"] == TOOLS else {**message, "content": message["content"][:most_prompt]}
            for message in row.messages
        ]
        for text in [text for text in names if text is not None]:
            prompt, answer = count_tokens(begun, text[:most_answer])
            more = "more than " if begun != row.messages or len(text) > most_answer else ""
            if more and prompt <= 2 * config.max_prompt and answer <= 2 * config.max_answer:
                more, (prompt, answer) = "", count_tokens(row.messages, text)
            if prompt > config.max_prompt:
                raise DataError(f"prompt has {more}{prompt} tokens, data.max_prompt is {config.max_prompt}")
            if answer > config.max_answer:
                raise DataError(f"{names[text]} has {more}{answer} tokens, data.max_answer is {config.max_answer}")

    return check
