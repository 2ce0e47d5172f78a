"""Converts a record to a row by finding the fields that hold the prompt and the answers.

| fields (more below; others: `data.columns`) | the question | the answer |
|---|---|---|
| `prompt` or `question` | as it stands | `answer`, `output`, `completion` or `response` |
| `instruction`, perhaps `input` (Alpaca) | instruction, a blank line and input, without a preamble | the same |
| any of these with `context` (Dolly) | the same, with the context as the input | the same |
| `prompt` as a chat (TRL) | its messages | the same, or a chat of one message |
| `messages` or `conversations` (ShareGPT) | the messages before the answer | the last assistant message, or the same |

A `system` or `system_prompt` beside them is the system message. A list of answers counts as right whole, and the first
of it is the gold answer; `answers` may stand alone (SQuAD). An answer may be the number or letter of a choice. Texts
are taken as they stand: nothing is stripped, cut or repaired.
"""

import json
import re
from string import ascii_uppercase
from typing import Any

from raft_ray.config import ColumnsConfig
from raft_ray.config.references import leaves
from raft_ray.data.chats.messages import Messages, checked, read_chat
from raft_ray.data.chats.tools import RESULT, last_question
from raft_ray.data.chats.turns import TurnReader
from raft_ray.data.tables.tidy_texts import tidy_cell
from raft_ray.matching.code import with_marked_result
from raft_ray.matching.normalise import Passage, count_words, token_keys
from raft_ray.storage.json_files import Unusable, fields_once

_USUAL = {
    "messages": ("messages", "conversations", "conversation"),
    "prompt": ("prompt", "question", "instruction", "query", "problem", "input"),
    "input": ("input", "context"),
    "answer": ("answer.value", "answer", "output", "completion", "response", "solution", "answerkey", "answers"),
    "answers": ("answers", "answer.aliases"),
    "choices": ("choices", "options"),
    "": ("context", "system", "history", "tools", "functions"),
}
"""Default field names (case-insensitive) for each key that `data.columns` leaves unset. The first one present wins."""
USUAL_FIELDS = frozenset(name for names in _USUAL.values() for name in names)
_CHOICE = re.compile(r"[A-J]|(?i:(option|choice)[ _]?[a-j\d])")
"""Matches the name of a field that holds a single choice, such as `A` or `option_1`."""
_PYTHON_CHAT = re.compile(r"\[\{(?=.*'(role|from)': '(user|assistant|human|gpt)')(?=.*'(content|value)': )", re.DOTALL)
"""Matches the Python repr of a chat, which pandas writes to CSV files."""
MISCOUNTED = "is the number of no choice"
"""Part of the error for an out-of-range choice index. The data may be 1-based, which makes its other rows wrong too."""
_NO_PASSAGES = ("chosen", "rejected", "tools", "functions", "reasoning_content", "extra_info", *_USUAL["messages"])
"""Fields that are never reported as unread context of a question."""
_PASSAGE = 20
"""An unread field with at least this many words may be a passage that the question refers to."""


class JsonText(str):
    """An answer that has been written as JSON. It is never parsed as a chat, even if its objects have a `role`."""


def row_fields(
    record: dict[str, Any], columns: ColumnsConfig, *, with_choices: bool, reader: TurnReader | None = None
) -> dict[str, Any]:
    """Extracts the `Row` fields `messages`, `answer`, `answers`, `choices`, `rewrite` and `fused` from a record.

    Args:
        with_choices: whether to keep the choices. Only test questions need them.
        reader: parses chats with tools, weights and reasoning.

    Raises:
        Unusable: if the record is invalid.
    """
    record = _as_usual(record, columns)
    refined = all(record.get(name) is not None for name in ("fused", "messages", "answer"))
    if refined:
        # A refined file has its own column names, whatever the names in the file that it was made from.
        columns = ColumnsConfig()
    messages, said = _chat(record, columns, reader)
    said = None if refined else said  # An exported chat ends with the fused answer; the gold answer stands beside it.
    chat = field_for(record, columns, "messages")
    if chat or said:
        _check_chat_matches_fields(record, columns, chat or "messages", messages, said)
    if chat and columns.answer and not is_nothing(record.get(columns.answer)):
        said = said if _messages(record[columns.answer]) else None
    question, (own, choices) = messages[-1]["content"], offered_choices(record, columns)
    labels = (own or list(ascii_uppercase))[: len(choices)] if isinstance(choices, list) else []
    if others := field_for(record, columns, "answers"):
        record[others] = parsed_list(record[others])
    if said is None and chat and not field_for(record, columns, "answer"):
        raise Unusable(f"the last of {chat} is not an assistant message")
    if said is None:
        # A file made elsewhere may hold the fused answers alone.
        field = field_for(record, columns, "answer") or field_for(record, columns, "fused")
        field = field or columns.answer or _blank(record, "answer")
        _check_fallback_field(record, columns, field)
        if field == others and type(record.get("label")) is int:
            raise Unusable("`answers` beside a `label` may be choices; name both with data.columns.choices and .answer")
        if (value := _chosen(_unambiguous(record, field, own, choices), labels, choices, question)) is not None:
            record[field] = value
        several = isinstance(value, list) and any(isinstance(each, str) for each in value)
        right = _texts(value, field) if several else [_text(record, field)]
    else:
        right = [said]
    right += _texts(record[others], others) if others else []
    return {
        "messages": messages,
        "answer": right[0],
        "answers": with_marked_result(right),
        "choices": _choices(right[0], labels, choices, question) if with_choices else None,
        "rewrite": None if _is_false(record.get("accepted")) else _optional(record, "rewrite"),
        "fused": _optional(record, "fused"),
    }


def is_numbered(record: dict[str, Any], columns: ColumnsConfig, answer: str) -> bool | None:
    """Returns whether a multiple-choice row's single-digit string answer (as in CSV) was read as an index.

    `record` is the raw row, and `answer` is the text that the digit was resolved to.

    Returns:
        True if it was read as the index of a choice. False if it was read as the text of one choice but is also the
            index of another. None for all other records.
    """
    if not any(isinstance(value, str) and len(value) == 1 and value.isdecimal() for value in record.values()):
        return None
    record = with_usual_names(record, columns)
    said, choices = record.get(field_for(record, columns, "answer") or ""), offered_choices(record, columns)[1]
    if not (isinstance(choices, list) and isinstance(said, str) and said in map(str, range(len(choices)))):
        return None
    return said != answer if answer in choices and choices[int(said)] != said else None


def prompt_of(record: dict[str, Any], columns: ColumnsConfig) -> Messages:
    """Returns a record's prompt messages. The record need not have an answer. Raises `Unusable`."""
    return _chat(_as_usual(record, columns), columns)[0]


def answer_fields(record: dict[str, Any], columns: ColumnsConfig) -> list[str]:
    """Returns the names of the record's fields that may hold an answer, whether they are filled or not."""
    usual = () if columns.answer else (*_USUAL["answer"], "chosen", "fused", "reward_model")
    return [name for name in record if name in (columns.answer, columns.answers) or name.lower() in usual]


def unanswered_prompt(record: dict[str, Any], columns: ColumnsConfig) -> Messages | None:
    """Returns the prompt of a record that has a question but neither an answer nor choices, and otherwise None."""
    values = (parsed_list(record[name]) for name in answer_fields(record, columns))
    if any(isinstance(value, int | float) or not is_nothing(value) for value in values):
        return None
    if offered_choices(record, columns)[1]:
        return None
    try:
        messages, said = _chat(_as_usual(record, columns), columns)
    except Unusable:
        return None
    return messages if said is None else None


def unread_fields(record: dict[str, Any], fields: dict[str, Any]) -> list[str]:
    """Returns the names of record fields whose text may belong to the question but is missing from the row's `fields`.

    These are long passages, and fields named like a question or an input. Fields that contain the question, such as a
    fully formatted prompt, are excluded.
    """
    question = fields["messages"][-1]["content"]
    said = "\n".join([*(message["content"] for message in fields["messages"]), *fields["answers"]])
    found = []
    for name, value in record.items():
        if name.lower().partition(".")[0] in _NO_PASSAGES:
            continue
        texts = [
            text for _, text in leaves(parsed_list(value)) if isinstance(text, str) and not isinstance(value, dict)
        ]
        words = sum(count_words(text) for text in texts if text not in said and tidy_cell(text) not in said)
        least = 1 if name.lower() in (*_USUAL["prompt"], *_USUAL["input"]) else _PASSAGE
        if words >= least and not any(tidy_cell(question) in tidy_cell(text) for text in texts):
            found.append(name)
    return found


def unread_beside_prompt(record: dict[str, Any], messages: Messages) -> list[str]:
    """Returns the names of a raw row's text fields that may belong to the prompt but are not in `messages`.

    An example is a context passage. Answer fields are ignored, since only the row's prompt is used.
    """
    answers = (*_USUAL["answer"], "answers", "chosen", "rejected")
    others = {name: value for name, value in record.items() if name.lower() not in answers}
    return unread_fields(others, {"messages": messages, "answers": []})


def with_usual_names(record: dict[str, Any], columns: ColumnsConfig) -> dict[str, Any]:
    """Normalises standard field names, such as `Question` to `question`. Fields named in the config are unchanged."""
    missing, named = USUAL_FIELDS - record.keys(), named_fields(columns)
    usual = {name: name.lower().replace("system_prompt", "system") for name in record if name not in named}
    return {usual[name] if usual.get(name) in missing else name: value for name, value in record.items()}


def _as_usual(record: dict[str, Any], columns: ColumnsConfig) -> dict[str, Any]:
    """Normalises the record's field names and rejects unsupported content.

    Raises:
        Unusable: for images, and for tools or a negative label that `ExampleReader` has not already handled.
    """
    record, named = with_usual_names(record, columns), named_fields(columns)
    for offered in ("tools", "functions"):
        if offered not in named and not is_nothing(record.get(offered)):
            raise Unusable(f"field '{offered}' offers tools, which are not trained on; leave the row out")
    images = record.get("images") or record.get("image")
    if images and (not isinstance(images, str) or "<image>" in str(record)):  # An unreferenced URL is harmless.
        raise Unusable("has images, which are not trained on; leave the row out")
    if record.get("completion") and _is_false(record.get("label")):  # TRL's unpaired preferences
        raise Unusable("field 'label' marks the completion as bad; leave the row out")
    return record


def _chat(
    record: dict[str, Any], columns: ColumnsConfig, reader: TurnReader | None = None
) -> tuple[Messages, str | None]:
    """Extracts the prompt messages from a raw data row, and the closing assistant reply if its chat has one."""
    if field := field_for(record, columns, "messages"):
        listed, given = parsed_list(record[field]), columns.input
        # Beside a column of answers, a closing user message is a question, even if its own cell is empty.
        answered = not record.keys().isdisjoint([columns.answer] if columns.answer else _USUAL["answer"])
        chat = reader.read(listed, field, answered=answered) if reader else read_chat(listed, field)
    else:
        field = field_for(record, columns, "prompt") or columns.prompt or _blank(record, "prompt")
        answer = record[name] if (name := field_for(record, columns, "answer")) else None
        if (field, name) == ("prompt", "output") and record.get("instruction"):
            whole = str(record.get(field))  # In some data sets, `prompt` is the full training text with the answer.
            field = "instruction" if str(record["instruction"]) in whole and whole.endswith(str(answer)) else field
        given = field_for(record, columns, "input" if columns.input or field.lower() == "instruction" else "context")
        if "history" not in named_fields(columns) and not is_nothing(record.get("history")):
            raise Unusable(f"has `history` beside `{field}`, and nothing reads it; write a chat into `messages`")
        asked, replies = _messages(record.get(field)), _messages(answer)
        if reader and (asked or (replies and isinstance(answer, list))):
            asked = asked or [{"role": "user", "content": _text(record, field)}]
            chat = reader.read([*asked, *replies], field, answered=not replies, context=len(asked) - 1 if name else 0)
        elif asked:
            chat = read_chat([*asked, *replies], field)
        else:
            chat = [{"role": "user", "content": _text(record, field)}]
    if "system" not in named_fields(columns) and not is_nothing(record.get("system")):
        if chat[0]["role"] != "system":
            chat.insert(0, {"role": "system", "content": _text(record, "system")})
        elif chat[0]["content"].strip() != _text(record, "system").strip():
            raise Unusable("has `system` beside another system message in the chat; remove one")
    said = chat.pop()["content"] if chat[-1]["role"] == "assistant" else None
    if not chat or chat[-1]["role"] not in ("user", RESULT):
        raise Unusable(f"{field} have no user message right before the answer")
    if given and not is_nothing(passage := record.get(given)):
        texts = [text for _, text in leaves(passage)]
        if isinstance(passage, list) and all(isinstance(text, str) for text in texts):
            passage = "\n".join(texts)
        chat[last_question(chat)]["content"] += f"\n\n{checked(passage, given)}"
    return chat, said


def _check_chat_matches_fields(
    record: dict[str, Any], columns: ColumnsConfig, chat: str, before: Messages, said: str | None
) -> None:
    """Raises `Unusable` if a chat contradicts the record's separate answer or prompt field."""
    for key, roles, wrong, texts in (
        ("answer", ["assistant"], "end with another answer than the one", [said] if said else []),
        # For a multi-turn chat, the field may hold the first question, the last one, or the whole chat (TRL).
        ("prompt", ["system", "user"], "do not hold the question", [each["content"] for each in before]),
    ):
        noted = record.get(name := getattr(columns, key) or key)
        parts = [each.get("content") for each in _messages(noted) if each.get("role") in roles] or [noted]
        if texts and not all(_agrees(each, texts) for each in (parts[-1:] if key == "answer" else parts)):
            raise Unusable(
                f"{chat} {wrong} in field '{name}'; remove one, or have the field ignored with "
                f"data.columns.{key}=NAME, a name that no row has"
            )


def _agrees(value: Any, texts: list[str]) -> bool:
    """Returns whether a field is empty, contains one of `texts`, or is part of one (such as its final result).

    Matching follows `raft_ray.matching.normalise`: whole words, and numbers by value. A number is compared as text.
    """
    if value in (None, [], {}):
        return True
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        return False
    said = str(value).strip()
    if not said or any(said == text.strip() for text in texts):
        return True
    part = token_keys(said)
    return any(
        part and whole and (Passage(whole).has(part) or Passage(part).has(whole)) for whole in map(token_keys, texts)
    )


def is_nothing(value: Any) -> bool:
    """Whether a field holds nothing, as itself or written in JSON (`"[]"`)."""
    return not value or (isinstance(value, str) and value.strip() in ("", "[]", "{}", "null"))


def _is_false(value: Any) -> bool:
    """Returns whether `value` is False or, as in a CSV file, the string `false` in any case."""
    return str(value).lower() == "false"


def _messages(value: Any) -> list[Any]:
    """Returns `value` as a list of chat messages, parsing JSON if needed. The list is empty if it is not a chat."""
    value = value if isinstance(value, JsonText) else parsed_list(value)
    return value if isinstance(value, list) and any(isinstance(each, dict) and "role" in each for each in value) else []


def parsed_list(value: Any) -> Any:
    """Unwraps a list from a JSON string (CSV, some Parquet files) or from an object's `text` field (SQuAD, ARC).

    Any other value is returned unchanged.
    """
    if isinstance(value, str) and value.lstrip().startswith("["):
        try:
            value = json.loads(value, object_pairs_hook=fields_once)
        except ValueError, RecursionError:
            return value
    return value["text"] if isinstance(value, dict) and isinstance(value.get("text"), list) else value


def offered_choices(record: dict[str, Any], columns: ColumnsConfig) -> tuple[list[str], Any]:
    """Returns the labels (such as A, B, C) and the texts of the choices in a raw multiple-choice row.

    They come from one field, or from one field per choice whose name ends with the label. A missing choice before the
    last one keeps its position as None.
    """
    if isinstance(columns.choices, str) and (field := field_for(record, columns, "choices")):
        value, choices = record[field], parsed_list(record[field])
        labels = value.get("label") if isinstance(value, dict) else None
        if isinstance(choices, dict):
            labels, choices = choices, list(choices.values())
        elif isinstance(labels, int | float):
            raise Unusable(f"the label of '{field}' is not a list with one for each choice")
    else:
        usual = [name for name in record if _CHOICE.fullmatch(name) and name not in named_fields(columns)]
        kinds = {name[:-1] for name in usual if record[name] is not None}
        names = columns.choices if isinstance(columns.choices, list) else [name for name in usual if name[:-1] in kinds]
        filled = [end for end, name in enumerate(names, start=1) if record.get(name) is not None]
        names = names[: filled[-1]] if len(filled) > 1 else []
        labels, choices = [name[-1:] for name in names], [record.get(name) for name in names] or None
    return list(map(str, labels or ())), choices


def _unambiguous(record: dict[str, Any], field: str, labels: list[str], choices: Any) -> Any:
    """Returns the answer in `field`, after checking that it does not refer to two different choices.

    Raises:
        Unusable: if it is the label of one choice and the text of another, like `A` in a question on vitamins. ARC,
            whose answers are always labels, and MedQA, which has a separate label field, are exempt.
    """
    answer = record.get(field)
    both = answer in labels and isinstance(choices, list) and answer in choices
    if not both or dict(zip(labels, choices, strict=False)).get(str(answer)) == answer or record.get("answer_idx"):
        return answer
    if field.lower() == "answerkey":
        return f"({answer})"
    raise Unusable(
        f"'{answer}' is the label of one choice and the text of another; write ({answer}) for the label, or for the "
        "text give the choices as a list"
    )


def _lists(question: str, label: str, text: Any) -> bool:
    """Returns whether a multiple-choice question already shows the choice with this label (such as B) and text.

    The text may itself begin with the label. A missing choice (None) counts as shown.
    """
    bare = re.sub(rf"^\W*{re.escape(label)}[.):]\s*|\W+$", "", str(text))
    return text is None or bool(re.search(rf"\b{re.escape(label)}\b", question) and bare in question)


def _chosen(answer: Any, labels: list[str], choices: Any, question: str) -> Any:
    """Resolves an answer given as a choice label or a 0-based index to the text of that choice.

    Other answers are returned unchanged. So is a label if the question itself lists the labelled choices.
    """
    lists = isinstance(choices, str) and re.search(r"[,;|\n)]", choices)
    if lists and isinstance(answer, str) and len(answer) == 1 and choices not in question:
        raise Unusable(f"'{answer}' may name a choice, but 'choices' is not a list of two or more texts in JSON")
    if type(answer) not in (int, str) or not isinstance(choices, list) or answer in choices:
        return answer
    is_number, said = type(answer) is int, str(answer)
    if not is_number and all(_lists(question, *choice) for choice in zip(labels, choices, strict=False)):
        return answer
    if said.isdecimal():
        named = "1" in labels or any(re.search(rf"^{said}\b|\b{said}$", str(text)) for text in choices)
        if is_number or not named:
            labels = [str(number) for number in range(len(choices))]
        if said not in labels:
            raise Unusable(f"'{said}' {MISCOUNTED}; they count from 0 on, or as their fields are named")
    if said.islower() and said not in labels and any(len(str(text)) == 1 for text in choices):
        return answer  # The choices are single letters too, so this is not a label.
    texts = dict(zip(ascii_uppercase, choices, strict=False)) | dict(zip(map(str.upper, labels), choices, strict=False))
    label = said.strip(" ().").upper()
    if texts.get(label) is None and (label in texts or re.fullmatch("[A-J]", said)):
        raise Unusable(f"'{said}' names a choice that is missing")
    return texts.get(label, answer)


def _choices(answer: str, labels: list[str], choices: Any, question: str) -> list[str] | None:
    if choices is None:
        return None
    texts = _texts([text for text in choices if text is not None], "choices") if isinstance(choices, list) else []
    if len(texts) < 2:
        raise Unusable("field 'choices' is not a list of two or more texts")
    if len(set(texts)) < len(texts):
        raise Unusable("field 'choices' names a choice twice")
    if answer not in texts and (answer not in labels or _chosen(answer, labels, choices, question) != answer):
        raise Unusable("the answer is none of the texts in 'choices'")
    return texts if answer in texts else labels  # The question lists the choices under these labels.


def _texts(value: Any, field: str) -> list[str]:
    if not isinstance(value, list):
        raise Unusable(f"field '{field}' is not a list of texts")
    return [checked(item, f"item {number} of '{field}'") for number, item in enumerate(value, start=1)]


def named_fields(columns: ColumnsConfig) -> list[str]:
    """Returns the field names set in `data.columns`. These fields lose any default meaning."""
    # Called several times per row, so it avoids the slower `leaves`.
    given = [value for key, value in vars(columns).items() if value and value != key]
    return [name for value in given for name in ([value] if isinstance(value, str) else value)]


def field_for(record: dict[str, Any], columns: ColumnsConfig, key: str) -> str | None:
    """Returns the name of the record's field for a `data.columns` key, or None if the record has no such field.

    This is the configured name if one is set, otherwise the first default name that is present.
    """
    column = getattr(columns, key, None) or key
    if column != key:
        return None if record.get(column) is None else column
    if key == columns.answers == "answer":  # The user has said that this field lists accepted answers.
        return None if record.get(key) is None else key
    named = named_fields(columns)
    return next((name for name in _USUAL.get(key, (key,)) if record.get(name) is not None and name not in named), None)


def _blank(record: dict[str, Any], key: str) -> str:
    """Returns the column name to report when a data row has no value for `key`, such as `prompt` or `answer`.

    This is the first default column for `key` (such as `question`) whose cell is empty, or else `key` itself.
    """
    return next((name for name in _USUAL[key] if name in record and record[name] is None), key)


def _check_fallback_field(record: dict[str, Any], columns: ColumnsConfig, answer: str) -> None:
    """Raises `Unusable` if a fallback field would be used only because the preferred field's cell is empty.

    Next to `answer`, `response` is often some model's output, and next to `instruction`, `input` is not a question. If
    both prompt and answer fall back, the table mixes row formats, which is allowed.
    """
    present = record.keys() - {*named_fields(columns), "answer.value", "answers"}
    asked = None if field_for(record, columns, "messages") else field_for(record, columns, "prompt")
    gaps = []
    for key, field in (("prompt", asked), ("answer", answer)):
        names = [name for name in _USUAL[key] if name in present]
        gaps += [(key, names[0], field)] if field in names[1:] else []
    if len(gaps) == 1 and gaps[0][2] in ("input", answer):
        key, empty, field = gaps[0]
        raise Unusable(f"field '{empty}' is empty beside '{field}'; fill it, or set data.columns.{key}={field}")


def _text(record: dict[str, Any], field: str) -> str:
    if record.get(field) is None:
        filled = ", ".join(name for name, value in record.items() if value is not None) or "none"
        raise Unusable(f"field '{field}' is {'empty' if field in record else 'missing'} (fields there: {filled})")
    if isinstance(record[field], str) and _PYTHON_CHAT.match(record[field]):
        raise Unusable(f"field '{field}' is a chat as Python prints it; write it in JSON (json.dumps)")
    return checked(record[field], field)


def _optional(record: dict[str, Any], field: str) -> str | None:
    return None if record.get(field) is None else _text(record, field)
