"""Writes questions and answers that are numbers, lists, objects or tool calls in the form in which they are trained."""

import datetime
import json
import math
import re
from collections import Counter
from contextlib import suppress
from decimal import Decimal
from typing import Any

from raft_ray.config import ColumnsConfig
from raft_ray.data.chats.tools import read_calls
from raft_ray.data.tables.arrow_records import ArrowRecord
from raft_ray.data.tables.chat_formats import is_message_list
from raft_ray.data.tables.column_names import plain_name
from raft_ray.data.tables.null_padding import without_nulls
from raft_ray.data.tables.python_literals import parsed_cell
from raft_ray.data.tables.record import JsonText, field_for, is_nothing, offered_choices, parsed_list
from raft_ray.data.tally import Tally
from raft_ray.matching.normalise import token_keys
from raft_ray.storage.json_files import Unusable

_ALTERNATIVES = re.compile(r".*\b(answers|aliases|references|alternatives|responses|ground truths?)\b.*")
"""Matches the names of fields in which a list conventionally holds accepted answers, as in SQuAD."""
_MAYBE_CHOICES = re.compile(r"(.* )?(endings|choices|options|candidates|alternatives)|(ending|sol|ans|answer) ?[12]")


def scalar_text(value: Any) -> Any:
    """Returns a number, a boolean or a date as text, and None for NaN. Any other value is returned unchanged."""
    if isinstance(value, bool):
        return json.dumps(value)
    if isinstance(value, float):  # pandas and Arrow write 4 as 4.0 in a column that has a fraction or a gap.
        return format(Decimal(repr(value)), "f").removesuffix(".0") if math.isfinite(value) else None
    return str(value) if isinstance(value, int | Decimal | datetime.date | datetime.time) else value


def list_text(items: list[str]) -> str:
    """Joins the items of a list answer with commas, or with line breaks if an item has a comma or a line break."""
    return ("\n" if any("," in item or "\n" in item for item in items) else ", ").join(items)


def with_text_question(record: dict[str, Any], columns: ColumnsConfig) -> dict[str, Any]:
    """Returns a copy of a record whose question and input are text. The `input` replaces an empty `instruction`."""
    record = dict(record)
    is_blank = "instruction" in record and not str(scalar_text(record["instruction"]) or "").strip()
    if is_blank and record.get("input") and not (columns.prompt or columns.input or columns.answer == "input"):
        record["instruction"] = record.pop("input")
    for key in ("prompt", "input"):
        if field := field_for(record, columns, key):
            value = record[field]
            record[field] = _json_text(value) if field == "input" and isinstance(value, dict) else scalar_text(value)
    return record


def with_text_answer(
    record: dict[str, Any], columns: ColumnsConfig, original: dict[str, Any], tally: Counter[Tally], *, whole: bool
) -> dict[str, Any]:
    """Returns a copy of a record whose answer is a text, a list of accepted texts, a chat or the index of a choice.

    Args:
        original: the record as its file gave it, which may know the names of its classes.
        tally: updated with the conversions that the user is told of.
        whole: a list of different things in the field `answer` is one answer. Otherwise each item is right.

    Raises:
        Unusable: if the answer is the number of no class.
    """
    record = dict(record)
    if _is_plain_object(record.get("answer")) and not columns.answer:
        record.pop("answer.value", None)
    others = field_for(record, columns, "answers")
    if others and not any(
        (columns.answer, field_for(record, columns, "answer"), field_for(record, columns, "messages"))
    ):
        record["answer"] = _accepted_texts(record[others])
    field = field_for(record, columns, "answer")
    if field and (reply := _as_reply(record, record[field])):
        del record[field]
        if chat := field_for(record, columns, "messages"):
            return record | {chat: [*record[chat], reply]} if isinstance(record[chat], list) else record
        return record | {columns.answer or "answer": [reply]}
    if others and (others == field or isinstance(record[others], list)):
        record[others] = _accepted_texts(record[others])
    if field is None or is_message_list(record[field]):
        return record
    choices = offered_choices(record, columns)[1]
    value = record[field]
    if isinstance(original, ArrowRecord) and not choices:
        value = _from_arrow(value, field, original, tally)
    items = parsed_list(value) if isinstance(value, dict) else value
    whole = whole and not others and isinstance(value, list)  # SQuAD's spans are a list inside an object.
    if field == others or (_is_flat_list(items) and _are_alternatives(plain_name(field), items, whole=whole)):
        record[field] = _accepted_texts(value)
        tally[Tally.alternatives] += isinstance(record[field], list) and len(record[field]) > 1
    elif _is_flat_list(value):
        record[field] = list_text([scalar_text(_choice_at(item, choices)) for item in value])
        tally[Tally.whole_list] += len(value) > 1
    elif isinstance(value, dict | list) and (value or field != "answer"):
        record[field] = JsonText(_json_text(value))
        tally[Tally.json_answer] += 1
    elif choices and isinstance(value, float) and value.is_integer():
        record[field] = int(value)
    elif type(value) is not int or not (choices or _has_unnamed_choices(record)):
        record[field] = scalar_text(value)
    return record


def _are_alternatives(field: str, items: list[Any], *, whole: bool) -> bool:
    """Returns whether each item of a list is right by itself. That holds for spellings, such as `two` and `2`."""
    if field != "answer":
        return bool(_ALTERNATIVES.fullmatch(field))
    return not whole or len({tuple(token_keys(scalar_text(item))) for item in items} - {()}) <= 1


def _is_plain_object(value: Any) -> bool:
    """Returns whether `value` is an object to train on whole, unlike TriviaQA's answer with its aliases."""
    return isinstance(value, dict) and len(value) > 1 and "aliases" not in value


def _is_flat_list(items: Any) -> bool:
    return isinstance(items, list) and bool(items) and all(isinstance(scalar_text(item), str) for item in items)


def _has_unnamed_choices(record: dict[str, Any]) -> bool:
    """Returns whether a whole number may be an index into a field that `data.columns.choices` does not name."""
    return any(value and _MAYBE_CHOICES.fullmatch(plain_name(name)) for name, value in record.items())


def _choice_at(item: Any, choices: Any) -> Any:
    is_index = type(item) is int and _is_flat_list(choices) and 0 <= item < len(choices)
    return choices[item] if is_index else item


def _accepted_texts(value: Any) -> Any:
    """Returns one or more accepted answers, which may be numbers or SQuAD's spans, as a list of texts."""
    value = parsed_list(value)
    if isinstance(value, dict):
        return value
    items = value if isinstance(value, list) else [value]
    return [item.get("text", item) if isinstance(item, dict) else scalar_text(item) for item in items]


def _as_reply(record: dict[str, Any], answer: Any) -> dict[str, Any] | None:
    """Returns the assistant message for an answer that is one, or that calls the record's tools (xLAM's format)."""
    if isinstance(answer, dict) and answer.get("role") == "assistant" and "content" in answer:
        return answer
    tools = record.get("tools") or record.get("functions")
    if not is_nothing(tools):
        with suppress(Unusable):
            calls = read_calls(parsed_cell(answer), "the answer")
            offered = _json_text(tools).replace("\\", "")
            if calls and all(f'"{call["name"]}"' in offered for call in calls):
                return {"role": "assistant", "content": "", "tool_calls": calls}
    return None


def _from_arrow(value: Any, field: str, original: ArrowRecord, tally: Counter[Tally]) -> Any:
    """Undoes the effects of a column's type on an answer: numbered classes and objects with null keys."""
    names = next((names for column, names in original.class_names.items() if column.lower() == field.lower()), None)
    numbers = value if isinstance(value, list) else [value]
    if names and all(type(number) is int for number in numbers):
        if not all(0 <= number < len(names) for number in numbers):
            raise Unusable(f"field '{field}' is {value}, which is the number of no class; use rows that have labels")
        return [names[number] for number in value] if isinstance(value, list) else names[value]
    own = without_nulls(value)
    tally[Tally.null_keys] += own != value
    return own


def _json_text(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, default=str)
