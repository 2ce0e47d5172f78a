"""Brings the records of any ordinary table into the standard form that `raft_ray.data.tables.examples` reads.

    records of a file ──> chats in one notation ──> roles of the columns ──> questions and answers as text
                          (`chat_formats`)          (`column_roles`)         (`null_padding`, `answer_values`)

The roles are decided once for each file, from its first rows. Built-in domains and refined rows bypass these
steps.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import chain, groupby, islice
from pathlib import Path
from typing import Any

from raft_ray.config import ColumnsConfig, DataConfig
from raft_ray.config.references import shown
from raft_ray.data.files.readers import Records, SourceOffset
from raft_ray.data.files.sources import DOMAIN, Source, Split, records
from raft_ray.data.tables.answer_leaks import context_repeats_answer
from raft_ray.data.tables.answer_values import with_text_answer, with_text_question
from raft_ray.data.tables.arrow_records import ArrowRecord
from raft_ray.data.tables.chat_formats import with_standard_chat
from raft_ray.data.tables.column_names import COMMON_NAMES, plain_name
from raft_ray.data.tables.column_roles import (
    has_usual_roles,
    infer_roles,
    role_doubt,
    usable_columns,
    with_lettered_choices,
)
from raft_ray.data.tables.null_padding import without_padding
from raft_ray.data.tables.record import field_for, with_usual_names
from raft_ray.data.tally import Tally
from raft_ray.errors import DataError
from raft_ray.storage.files import is_written_table
from raft_ray.storage.json_files import Unusable

_SAMPLE_ROWS = 64
_SHOWN_CHARACTERS = 60
_MAX_HEADER_WORDS = 4


@dataclass
class StandardRecord:
    """A record in the standard form, with the names under which its fields are read."""

    place: SourceOffset
    fields: dict[str, Any] | Unusable
    columns: ColumnsConfig
    is_built_in: bool = False
    """Whether the record is of a built-in domain or about a document, so that `data.columns` does not apply."""
    tally: Counter[Tally] = field(default_factory=Counter)
    """The conversions that were applied to it."""


def standard_records(
    source: Source,
    config: DataConfig,
    split: Split,
    notices: list[str],
    *,
    whole_lists: bool = False,
    guesses: bool = False,
) -> Iterator[StandardRecord]:
    """Yields the records of a source in the standard form, and adds a line to `notices` for each inferred layout.

    Args:
        whole_lists: a list in the field `answer` is one answer, and not a choice of accepted ones.
        guesses: take the likeliest columns where they are in doubt, as the release that began a stored run did.

    Raises:
        DataError: if the source is missing, of an unknown kind or broken, or if its columns are in doubt.
    """
    told: list[ColumnsConfig] = []
    for file, found in groupby(records(source, config, split), key=lambda each: each[0].file):
        # `file` is empty if there is only one source.
        name = file or "".join(source)
        if name.startswith(DOMAIN):
            yield from (StandardRecord(place, record, ColumnsConfig(), is_built_in=True) for place, record in found)
            continue
        # Rows that were written about documents have the usual names, whatever the user's tables have.
        is_written = is_written_table(Path(name))
        layout = _FileLayout(found, ColumnsConfig() if is_written else config.columns, whole_lists)
        if layout.doubt and not guesses:
            raise DataError(f"data.{split}={shown(name)}: {layout.doubt}")
        for place, record in layout.records:
            standard = layout.convert(place, record)
            standard.is_built_in = is_written
            if layout.is_inferred and layout.columns not in told and isinstance(standard.fields, dict):
                told.append(layout.columns)
                notices.append(layout.describe(place, standard.fields))
            yield standard


class _FileLayout:
    """Decides from the first records of a file how all of them are read."""

    def __init__(self, found: Records, columns: ColumnsConfig, whole_lists: bool) -> None:
        self._whole_lists = whole_lists
        top = list(islice(found, 1))
        sample = _sample(top, columns)
        if not sample or "context" in sample[0] or not has_usual_roles(sample[0], columns):
            top += islice(found, _SAMPLE_ROWS - 1)
            sample = _sample(top, columns)
        given = with_lettered_choices(sample[0], columns) if sample else columns
        is_usual = not sample or any(has_usual_roles(record, given) for record in sample)
        self.columns = given if is_usual else infer_roles(sample, given)
        self.is_inferred = self.columns != given
        self.doubt = role_doubt(sample, given, self.columns) if self.is_inferred else None
        self._unread = usable_columns(sample, self.columns) if self.is_inferred else []
        self._lacks_header = self.is_inferred and top[0][0].line > 1 and _header_is_row(sample, self.columns)
        if self._lacks_header:
            place = top[0][0]
            top.insert(0, (replace(place, line=place.line - 1), {name: name for name in sample[0]}))
        repeats = [context_repeats_answer(record, self.columns) for record in sample if record.get("context")]
        # Where an instruction asks to correct a text, many right answers equal that text.
        self._drops_context = 2 * sum(repeats) > len(repeats) and "instruction" not in sample[0]
        self.records = chain(top, found)

    def convert(self, place: SourceOffset, record: dict[str, Any] | Unusable) -> StandardRecord:
        """Returns one of the file's records in the standard form."""
        standard = StandardRecord(place, record, self.columns)
        try:
            if isinstance(record, dict):
                standard.fields = self._fields(record, standard.tally)
        except Unusable as error:
            standard.fields = error
        except RecursionError:
            standard.fields = Unusable("is nested too deeply")
        return standard

    def _fields(self, record: dict[str, Any], tally: Counter[Tally]) -> dict[str, Any]:
        if record.get("fused") is not None:
            return with_parts(record)
        columns = self.columns
        fields = with_standard_chat(with_usual_names(record, columns), columns, tally)
        fields = with_parts(without_padding(fields, from_arrow=isinstance(record, ArrowRecord)))
        fields = with_text_answer(with_text_question(fields, columns), columns, record, tally, whole=self._whole_lists)
        if context_repeats_answer(fields, columns):
            tally[Tally.context_dropped if self._drops_context else Tally.context_is_answer] += 1
            if self._drops_context:
                del fields["context"]
        return fields

    def describe(self, place: SourceOffset, fields: dict[str, Any]) -> str:
        """Returns a notice that names the inferred columns and shows their values in one record."""
        header = dict.fromkeys(fields, True)
        prompt, answer = (field_for(header, self.columns, key) or "chosen" for key in ("prompt", "answer"))
        example = f"{place}: {_excerpt(fields.get(prompt))} -> {_excerpt(fields.get(answer))}"
        if self._lacks_header:
            return f"has no header, and is read as questions and answers ({example}); if that is wrong, add a header"
        given = f" with '{self.columns.input}'" if self.columns.input else ""
        unread = f", without {', '.join(self._unread)}" if self._unread else ""
        return (
            f"'{prompt}'{given} is read as the question and '{answer}' as the answer{unread} ({example}); name others "
            "with data.columns.prompt=NAME data.columns.answer=NAME"
        )


def _sample(top: list[tuple[SourceOffset, dict[str, Any] | Unusable]], columns: ColumnsConfig) -> list[dict[str, Any]]:
    """Returns the readable records of `top`, with their chats and usual field names in the standard form."""
    sample = []
    for _, record in top:
        if isinstance(record, dict):
            try:
                sample.append(with_parts(with_standard_chat(with_usual_names(record, columns), columns, Counter())))
            except Unusable:
                continue  # The record is reported when it is converted.
    return sample


def _header_is_row(sample: list[dict[str, Any]], columns: ColumnsConfig) -> bool:
    """Returns whether the names of the question and answer columns are data: a sentence, a number or a label."""
    names = [name for name in (columns.prompt, columns.answer) if name and plain_name(name) not in COMMON_NAMES]
    if len(names) < 2 or all(map(str.isdecimal, names)):  # pandas numbers columns that have no names.
        return False
    return any(
        name.endswith(("?", ".", "!", "\N{FULLWIDTH QUESTION MARK}", "。"))
        or name.isdecimal()
        or len(name.split()) > _MAX_HEADER_WORDS
        or any(record.get(name) == name for record in sample)
        for name in names
    )


def _excerpt(value: Any) -> str:
    text = " ".join(str(value[0] if isinstance(value, list) and value else value).split())
    return f'"{text[:_SHOWN_CHARACTERS]}{"..." if len(text) > _SHOWN_CHARACTERS else ""}"'


def with_parts(record: dict[str, Any]) -> dict[str, Any]:
    """Returns a copy of a data row in which nested dict values also have dotted keys, such as `answer.value`."""
    for name, value in (found := list(record.items())):
        if isinstance(value, dict):
            found += [(f"{name}.{part}", each) for part, each in value.items()]
    return dict(found)
