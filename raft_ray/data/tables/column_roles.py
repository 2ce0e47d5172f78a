"""Infers which columns hold the question, the answer and the choices when they lack the usual field names.

Common names decide first (`raft_ray.data.tables.column_names`). After that, a table with just two usable columns is
read as question and answer. Identifiers, dates, links, row numbers and empty columns are not usable.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from raft_ray.config import ColumnsConfig
from raft_ray.data.tables.column_names import (
    ANSWER_NAMES,
    QUESTION_NAMES,
    TEXT_NAMES,
    is_bookkeeping,
    names_solution,
    plain_name,
)
from raft_ray.data.tables.record import USUAL_FIELDS, field_for, named_fields, offered_choices

_OTHER_ANSWERS = {"chosen", "fused", "reward_model"}
"""Fields from which preference, refined and reinforcement learning rows take their answer."""
_RESERVED = USUAL_FIELDS | _OTHER_ANSWERS | {"rejected", "rewrite", "accepted", "image", "images", "audio", "video"}
_ABOUT_DOCUMENT = re.compile(r"title|heading|source|author|file ?(name|path)?|path|page|lang(uage)?|license|.*count")
"""Matches the columns that describe a plain document, and are not its label."""
_LETTERED_CHOICE = re.compile(r"(answer|ans|opt?|alternative)? ?([a-j])")
_OTHER_ANSWER = re.compile(r"(?!.*\b(incorrect|wrong|false|rejected)\b)(.* )?(answer|response|reply|output)s?( text)?")
"""Matches the columns that could be the answer, beside one that has been chosen."""
_DISTINCT_TITLES = 0.9
_MIN_ARTICLE_CHARACTERS = 100
_MIN_PATTERN_ROWS = 4
"""Fewer rows than this do not show that a column counts the rows or repeats its values."""


def has_usual_roles(record: dict[str, Any], columns: ColumnsConfig) -> bool:
    """Returns whether the usual field names or `columns` already give a record its question and its answer."""
    return bool(_role(record, columns, "messages")) or all(_role(record, columns, key) for key in ("prompt", "answer"))


def with_lettered_choices(record: dict[str, Any], columns: ColumnsConfig) -> ColumnsConfig:
    """Returns `columns` with fields such as `a`, `b` and `c`, or `answer_a` and so on, named as the choices.

    Choices whose columns are out of order are named in the order of their letters.
    """
    if columns.choices != "choices" or field_for(dict.fromkeys(record, True), columns, "choices"):
        return columns
    labels, usual = offered_choices({name: name for name in record}, columns)
    if usual:
        is_shuffled = labels != sorted(labels) and len({name[:-1] for name in usual}) == 1
        return replace(columns, choices=sorted(usual)) if is_shuffled else columns
    named = named_fields(columns)
    names = sorted(name for name in record if name not in named and _LETTERED_CHOICE.fullmatch(plain_name(name)))
    is_series = "".join(name[-1] for name in names).lower().startswith("abc")
    return replace(columns, choices=names) if is_series else columns


def infer_roles(sample: Sequence[dict[str, Any]], columns: ColumnsConfig) -> ColumnsConfig:
    """Returns `columns` with the likeliest question and answer named, or unchanged if the first rows suggest none."""
    header = dict.fromkeys(name for record in sample for name in record)
    usual_prompt = _role(header, columns, "prompt")
    usual_answer = _role(header, columns, "answer")
    usable = usable_columns(sample, columns)
    text = _named(usable, TEXT_NAMES)
    answer = usual_answer or _named(usable, ANSWER_NAMES)
    if not answer and "B" in header:
        answer = _named(usable, ["correct"])
    prompt = usual_prompt or _named(usable, QUESTION_NAMES) or text
    rest = [name for name in usable if name not in (prompt, answer)]
    if prompt and prompt == text:
        rest = [name for name in rest if not _ABOUT_DOCUMENT.fullmatch(plain_name(name))]
    if len(rest) > [prompt, answer].count(None) and len(sample) >= _MIN_PATTERN_ROWS:
        rest = [name for name in rest if _count_distinct(sample, name) > 1]
    if answer and not prompt:
        rest = [name for name in rest if not names_solution(name)] or list(header.keys() & {"context"})
        prompt = rest[0] if len(rest) == 1 else None
    elif prompt and not answer:
        answer = rest[0] if len(rest) == 1 else None
    elif not prompt and len(rest) == 2:
        prompt, answer = reversed(rest) if _answer_comes_first(sample, *rest) else rest
    if not (prompt and answer):
        return columns
    return replace(
        columns,
        prompt=columns.prompt if usual_prompt else prompt,
        answer=columns.answer if usual_answer else answer,
        input=columns.input or (text if _is_input(sample, text, prompt, answer) else None),
    )


def role_doubt(sample: Sequence[dict[str, Any]], given: ColumnsConfig, inferred: ColumnsConfig) -> str | None:
    """Returns a question to the user if the first rows could as well be read otherwise than `infer_roles` has done."""
    prompt, answer = inferred.prompt, inferred.answer
    if not answer or answer == given.answer:
        return None
    for name in usable_columns(sample, inferred):
        is_other = any(record.get(name) != record.get(answer) for record in sample)
        if is_other and _OTHER_ANSWER.fullmatch(plain_name(name)):
            return f"'{answer}' or '{name}' could be the answer; choose one, as in data.columns.answer={name}"
    if prompt and prompt != given.prompt and _is_title(sample, answer, prompt):
        return (
            f"'{answer}' may be the title of '{prompt}'; to teach the texts, set data.columns.prompt={answer} "
            f"data.columns.answer={prompt}, and to teach writing titles, set these two the other way round"
        )
    return None


def usable_columns(sample: Sequence[dict[str, Any]], columns: ColumnsConfig) -> list[str]:
    """Returns the columns that have no role yet and could hold questions or answers, in the table's order.

    If the only such column holds objects, as in `{"translation": {"en": ..., "de": ...}}`, its parts are returned.
    """
    filled = {name: value for record in sample for name, value in record.items() if value not in (None, "")}
    header = dict.fromkeys(name for record in sample for name in record)
    taken = _RESERVED.union(named_fields(columns))
    if {"A", "B"} < header.keys():
        taken |= set("ABCDEFGHIJ")
    names = [name for name in header if name in filled and name not in taken and not is_bookkeeping(name)]
    outer = [name for name in names if "." not in name or not isinstance(filled.get(name.partition(".")[0]), dict)]
    if len(outer) == 1 and isinstance(filled[outer[0]], dict) and header.keys().isdisjoint(taken):
        return [name for name in names if name.rpartition(".")[0] == outer[0]]
    return [name for name in outer if plain_name(name) in ANSWER_NAMES or not _counts_rows(sample, name)]


def _role(record: dict[str, Any], columns: ColumnsConfig, key: str) -> str | None:
    """Returns the field that `columns` or the usual names give to the role `key`, even if its cell is empty."""
    field = getattr(columns, key) or field_for(dict.fromkeys(record, True), columns, key)
    return field or (min(_OTHER_ANSWERS & record.keys(), default=None) if key == "answer" else None)


def _named(usable: list[str], common: Iterable[str]) -> str | None:
    by_name = {plain_name(name): name for name in usable}
    spellings = (spelling for name in common for spelling in (name, f"{name} text"))
    return next((by_name[spelling] for spelling in spellings if spelling in by_name), None)


def _is_input(sample: Sequence[dict[str, Any]], text: str | None, prompt: str, answer: str) -> bool:
    """Returns whether the column `text` is the questions' only input, and not a formatted copy of the whole row."""
    first = sample[0]
    if text is None or text in (prompt, answer) or first.keys() & {"input", "context"}:
        return False
    return str(first.get(prompt)) not in str(first.get(text)) and first.get(text) != first.get(answer)


def _is_title(sample: Sequence[dict[str, Any]], name: str, text: str) -> bool:
    """Returns whether the column `name` has a few words of its own for each article in `text`. Labels would repeat."""
    if plain_name(text) not in TEXT_NAMES or plain_name(name) in ANSWER_NAMES:
        return False
    short, long = (sum(len(str(record.get(each))) for record in sample) / len(sample) for each in (name, text))
    is_worded = all(any(map(str.isalpha, str(record.get(name)))) for record in sample)
    is_distinct = _count_distinct(sample, name) > _DISTINCT_TITLES * len(sample)
    return is_worded and is_distinct and long >= max(_MIN_ARTICLE_CHARACTERS, 3 * short)


def _count_distinct(sample: Sequence[dict[str, Any]], name: str) -> int:
    return len({str(record.get(name)) for record in sample})


def _counts_rows(sample: Sequence[dict[str, Any]], name: str) -> bool:
    values = [str(record.get(name)) for record in sample]
    counts = ([str(start + at) for at in range(len(values))] for start in (0, 1))
    return len(values) >= _MIN_PATTERN_ROWS and len(sample[0]) > 2 and values in counts


def _question_share(sample: Sequence[dict[str, Any]], name: str) -> float:
    return sum(str(record.get(name)).rstrip().endswith("?") for record in sample) / len(sample)


def _answer_comes_first(sample: Sequence[dict[str, Any]], first: str, second: str) -> bool:
    """Returns whether the first of two columns is the answer, by its name, question marks or repeated labels."""
    if names_solution(first) != names_solution(second):
        return names_solution(first)
    difference = _question_share(sample, second) - _question_share(sample, first)
    if abs(difference) > 1 / 2:
        return difference > 0
    return len(sample) >= _MIN_PATTERN_ROWS and 2 * _count_distinct(sample, first) <= _count_distinct(sample, second)
