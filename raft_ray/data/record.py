"""From a record to a row: which of its fields hold the chat before the answer, and the answers.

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

from __future__ import annotations

import json
import re
from string import ascii_uppercase
from typing import Any

from raft_ray.config import ColumnsConfig
from raft_ray.config.references import leaves
from raft_ray.data.messages import Messages, checked, read_chat
from raft_ray.data.tools import RESULT, last_question
from raft_ray.data.turns import TurnReader
from raft_ray.json_files import Unusable, fields_once
from raft_ray.matching.code import with_marked_result
from raft_ray.matching.normalise import Passage, count_words, token_keys

_USUAL = {
    "messages": ("messages", "conversations", "conversation"),
    "prompt": ("prompt", "question", "instruction", "query", "problem", "input"),
    "input": ("input", "context"),
    "answer": ("answer.value", "answer", "output", "completion", "response", "solution", "answerkey", "answers"),
    "answers": ("answers", "answer.aliases"),
    "choices": ("choices", "options"),
    "": ("context", "system", "history", "tools", "functions"),
}
"""What fields are called, in any case, that `data.columns` does not name. The first that a record has counts."""
USUAL_FIELDS = frozenset(name for names in _USUAL.values() for name in names)
_CHOICE = re.compile(r"[A-J]|(?i:(option|choice)[ _]?[a-j\d])")
"""What a field is called that has one of the choices."""
_PYTHON_CHAT = re.compile(r"\[\{(?=.*'(role|from)': '(user|assistant|human|gpt)')(?=.*'(content|value)': )", re.DOTALL)
"""What pandas writes of a chat into a CSV file."""
MISCOUNTED = "is the number of no choice"
"""In the reason why a row is refused whose data set may count from 1 on, so that its other rows are wrong."""
_NO_PASSAGES = ("chosen", "rejected", "tools", "functions", "reasoning_content", "extra_info", *_USUAL["messages"])
"""Fields that are no part of a question, whatever texts they hold."""
_PASSAGE = 20
"""Words of a text that a question may be about, or more."""


def row_fields(
    record: dict[str, Any], columns: ColumnsConfig, *, with_choices: bool, reader: TurnReader | None = None
) -> dict[str, Any]:
    """`messages`, `answer`, `answers`, `choices`, `rewrite` and `fused` of a `Row`. Raises `Unusable`. `with_choices`:
    of a test question; training has no use for them. `reader`: reads a chat with tools, weights and reasoning."""
    record = _as_usual(record, columns)
    refined = all(record.get(name) is not None for name in ("fused", "messages", "answer"))
    if refined:
        # A refined file has its own column names, whatever the names in the file that it was made from.
        columns = ColumnsConfig()
    messages, said = _chat(record, columns, reader)
    said = None if refined else said  # An exported chat ends with the fused answer; the gold answer stands beside it.
    chat = field_for(record, columns, "messages")
    if chat or said:
        _check_beside(record, columns, chat or "messages", messages, said)
    if chat and columns.answer and not is_nothing(record.get(columns.answer)):
        said = said if _messages(record[columns.answer]) else None
    question, (own, choices) = messages[-1]["content"], _offered(record, columns)
    labels = (own or list(ascii_uppercase))[: len(choices)] if isinstance(choices, list) else []
    if others := field_for(record, columns, "answers"):
        record[others] = parsed_list(record[others])
    if said is None and chat and not field_for(record, columns, "answer"):
        raise Unusable(f"the last of {chat} is not an assistant message")
    if said is None:
        # A file made elsewhere may hold the fused answers alone.
        field = field_for(record, columns, "answer") or field_for(record, columns, "fused")
        field = field or columns.answer or _blank(record, "answer")
        _check_gap(record, columns, field)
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
    """Whether a record's answer, a digit in a text as CSV has it, became `answer` as the number of a choice. False
    where it was taken as the text of one, and is the number of another; none for all other records."""
    if not any(isinstance(value, str) and len(value) == 1 and value.isdecimal() for value in record.values()):
        return None
    record = with_usual_names(record, columns)
    said, choices = record.get(field_for(record, columns, "answer") or ""), _offered(record, columns)[1]
    if not (isinstance(choices, list) and isinstance(said, str) and said in map(str, range(len(choices)))):
        return None
    return said != answer if answer in choices and choices[int(said)] != said else None


def prompt_of(record: dict[str, Any], columns: ColumnsConfig) -> Messages:
    """The chat before the answer, of a record that need not have one. Raises `Unusable`."""
    return _chat(_as_usual(record, columns), columns)[0]


def unread_fields(record: dict[str, Any], fields: dict[str, Any]) -> list[str]:
    """Names of a record's fields with texts that its row, made of `fields`, lacks: longer ones, which a question may be
    about, and those that are called like a question. Those that repeat it, such as a whole prompt, are none."""
    question = fields["messages"][-1]["content"]
    said = "\n".join([*(message["content"] for message in fields["messages"]), *fields["answers"]])
    found = []
    for name, value in record.items():
        if name.lower().partition(".")[0] in _NO_PASSAGES:
            continue
        texts = [
            text for _, text in leaves(parsed_list(value)) if isinstance(text, str) and not isinstance(value, dict)
        ]
        words = sum(count_words(text) for text in texts if text not in said)
        least = 1 if name.lower() in (*_USUAL["prompt"], *_USUAL["input"]) else _PASSAGE
        if words >= least and not any(question in text for text in texts):
            found.append(name)
    return found


def unread_beside_prompt(record: dict[str, Any], messages: Messages) -> list[str]:
    """`unread_fields` of a record of which the prompt alone is taken, without its answers."""
    answers = (*_USUAL["answer"], "answers", "chosen", "rejected")
    others = {name: value for name, value in record.items() if name.lower() not in answers}
    return unread_fields(others, {"messages": messages, "answers": []})


def with_usual_names(record: dict[str, Any], columns: ColumnsConfig) -> dict[str, Any]:
    """The record with the usual names as they are looked for, where spreadsheets have `Question`. What the config names
    stays."""
    missing, named = USUAL_FIELDS - record.keys(), named_fields(columns)
    usual = {name: name.lower().replace("system_prompt", "system") for name in record if name not in named}
    return {usual[name] if usual.get(name) in missing else name: value for name, value in record.items()}


def _as_usual(record: dict[str, Any], columns: ColumnsConfig) -> dict[str, Any]:
    """Returns `with_usual_names`. Raises `Unusable` for images, and for what `ExampleReader` has not taken care of."""
    record, named = with_usual_names(record, columns), named_fields(columns)
    for offered in ("tools", "functions"):
        if offered not in named and not is_nothing(record.get(offered)):
            raise Unusable(f"field '{offered}' offers tools, which are not trained on; leave the row out")
    images = record.get("images") or record.get("image")
    if images and (not isinstance(images, str) or "<image>" in str(record)):  # else an address that says nothing
        raise Unusable("has images, which are not trained on; leave the row out")
    if record.get("completion") and _is_false(record.get("label")):  # TRL's unpaired preferences
        raise Unusable("field 'label' marks the completion as bad; leave the row out")
    return record


def _chat(
    record: dict[str, Any], columns: ColumnsConfig, reader: TurnReader | None = None
) -> tuple[Messages, str | None]:
    """The messages before the answer, and the answer if the chat ends with it."""
    if field := field_for(record, columns, "messages"):
        listed, given = parsed_list(record[field]), columns.input
        # Beside a column of answers, a closing user message is a question, even if its own cell is empty.
        answered = not record.keys().isdisjoint([columns.answer] if columns.answer else _USUAL["answer"])
        chat = reader.read(listed, field, answered=answered) if reader else read_chat(listed, field)
    else:
        field = field_for(record, columns, "prompt") or columns.prompt or _blank(record, "prompt")
        answer = record[name] if (name := field_for(record, columns, "answer")) else None
        if (field, name) == ("prompt", "output") and record.get("instruction"):
            whole = str(record.get(field))  # of some is the text for plain training, the answer included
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


def _check_beside(
    record: dict[str, Any], columns: ColumnsConfig, chat: str, before: Messages, said: str | None
) -> None:
    """Refuse a chat that ends with another answer than the one noted beside it, or that lacks the question there."""
    for key, roles, wrong, texts in (
        ("answer", ["assistant"], "end with another answer than the one", [said] if said else []),
        # Of a longer chat, people note the first question or the last, or the whole chat (TRL).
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
    """Whether a field beside a chat holds nothing, contains one of `texts` or is a part of one, such as its result.
    Contained is what `raft_ray.matching.normalise` finds: whole words, numbers by value.
    A number counts as its text."""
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
    """As itself, or as a CSV file has it."""
    return str(value).lower() == "false"


def _messages(value: Any) -> list[Any]:
    """The messages in `value`, perhaps written in JSON; none in anything else."""
    value = parsed_list(value)
    return value if isinstance(value, list) and any(isinstance(each, dict) and "role" in each for each in value) else []


def parsed_list(value: Any) -> Any:
    """A list that is written in JSON, as CSV files and some Parquet files have it, or is the `text` of an object, as in
    SQuAD and ARC; anything else as it is."""
    if isinstance(value, str) and value.lstrip().startswith("["):
        try:
            value = json.loads(value, object_pairs_hook=fields_once)
        except (ValueError, RecursionError):
            return value
    return value["text"] if isinstance(value, dict) and isinstance(value.get("text"), list) else value


def _offered(record: dict[str, Any], columns: ColumnsConfig) -> tuple[list[str], Any]:
    """The choices' own labels, and the choices: of one field, or of several that have one each and end with its label.
    One that is missing before the last keeps its place, as None."""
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
    """The answer in `field`. One that is the label of a choice and the text of another, as `A` may be of vitamins, is
    refused, but in ARC, which has labels, and in MedQA, which has them in a field of their own."""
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
    """Whether a question has a choice's label and its text, which may begin with the label, too."""
    bare = re.sub(rf"^\W*{re.escape(label)}[.):]\s*|\W+$", "", str(text))
    return text is None or bool(re.search(rf"\b{re.escape(label)}\b", question) and bare in question)


def _chosen(answer: Any, labels: list[str], choices: Any, question: str) -> Any:
    """The text of the choice that `answer` names by its label, or by number from 0 on. Any other answer stays as it is,
    and a label where the question lists the choices after theirs."""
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
        return answer  # a letter, as the choices are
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
    return texts if answer in texts else labels  # after which the question lists the choices


def _texts(value: Any, field: str) -> list[str]:
    if not isinstance(value, list):
        raise Unusable(f"field '{field}' is not a list of texts")
    return [checked(item, f"item {number} of '{field}'") for number, item in enumerate(value, start=1)]


def named_fields(columns: ColumnsConfig) -> list[str]:
    """The fields that the config names, which are nothing else."""
    # Asked for several times per row, so without `leaves`.
    given = [value for key, value in vars(columns).items() if value and value != key]
    return [name for value in given for name in ([value] if isinstance(value, str) else value)]


def field_for(record: dict[str, Any], columns: ColumnsConfig, key: str) -> str | None:
    """The field that `data.columns` names for a key, or else the first usual one, if the record has it."""
    column = getattr(columns, key, None) or key
    if column != key:
        return None if record.get(column) is None else column
    named = named_fields(columns)
    return next((name for name in _USUAL.get(key, (key,)) if record.get(name) is not None and name not in named), None)


def _blank(record: dict[str, Any], key: str) -> str:
    """What an error calls the field that a record lacks: as its file does, where that has an empty cell."""
    return next((name for name in _USUAL[key] if name in record and record[name] is None), key)


def _check_gap(record: dict[str, Any], columns: ColumnsConfig, answer: str) -> None:
    """Refuse a field that stands in for an empty cell: beside `answer`, a `response` is often what some model said, and
    beside `instruction` an `input` is no question. Where both sides have a stand-in, a table has rows of several
    shapes."""
    there = record.keys() - {*named_fields(columns), "answer.value", "answers"}
    asked = None if field_for(record, columns, "messages") else field_for(record, columns, "prompt")
    gaps = []
    for key, field in (("prompt", asked), ("answer", answer)):
        names = [name for name in _USUAL[key] if name in there]
        gaps += [(key, names[0], field)] if field in names[1:] else []
    if len(gaps) == 1 and gaps[0][2] in ("input", answer):
        key, empty, field = gaps[0]
        raise Unusable(f"field '{empty}' is empty beside '{field}'; fill it, or set data.columns.{key}={field}")


def _text(record: dict[str, Any], field: str) -> str:
    if record.get(field) is None:
        there = ", ".join(name for name, value in record.items() if value is not None) or "none"
        raise Unusable(f"field '{field}' is {'empty' if field in record else 'missing'} (fields there: {there})")
    if isinstance(record[field], str) and _PYTHON_CHAT.match(record[field]):
        raise Unusable(f"field '{field}' is a chat as Python prints it; write it in JSON (json.dumps)")
    return checked(record[field], field)


def _optional(record: dict[str, Any], field: str) -> str | None:
    return None if record.get(field) is None else _text(record, field)
