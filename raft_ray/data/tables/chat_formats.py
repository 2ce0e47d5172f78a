"""Converts chats in other notations to OpenAI's: Gemini's and Bedrock's, Python literals, and formatted texts."""

import re
from collections import Counter
from typing import Any

from raft_ray.config import ColumnsConfig
from raft_ray.data.chats.chat_markers import SPEAKERS, split_formatted_chat
from raft_ray.data.tables.column_names import ANSWER_NAMES, plain_name
from raft_ray.data.tables.python_literals import parsed_cell
from raft_ray.data.tables.record import field_for, named_fields
from raft_ray.data.tally import Tally
from raft_ray.storage.json_files import Unusable

_WRITTEN_CHAT = re.compile(r"""\s*\[\s*\{.*['"](role|from)['"]\s*:""", re.DOTALL)
_STRUCTURED = ("tools", "functions", "history", "choices", "options", "answers")
"""Fields whose text stands for a list or an object."""


def is_message_list(value: Any) -> bool:
    """Returns whether `value` is a list that begins with a chat message."""
    if not (isinstance(value, list) and value and isinstance(value[0], dict)):
        return False
    keys = value[0].keys()
    return {"from", "value"} <= keys or ("role" in keys and not keys.isdisjoint(("content", "parts", "tool_calls")))


def with_standard_chat(record: dict[str, Any], columns: ColumnsConfig, tally: Counter[Tally]) -> dict[str, Any]:
    """Returns a copy of a record whose chat, system prompt and tools are in OpenAI's notation. Raises `Unusable`.

    In a record without a question, a chat is found under any field name.
    """
    record = dict(record)
    for name, value in record.items():
        if name in _STRUCTURED or name in (columns.choices, columns.answers):
            record[name] = value if name in (columns.prompt, columns.input, columns.answer) else parsed_cell(value)
        elif isinstance(value, str) and _WRITTEN_CHAT.match(value) and is_message_list(chat := parsed_cell(value)):
            record[name] = chat
    field = field_for(record, columns, "messages")
    if not (field or columns.messages or columns.prompt or field_for(record, columns, "prompt")):
        field = _move_chat(record, columns, tally)
    if field is None:
        return record
    if isinstance(record[field], str) and (chat := split_formatted_chat(record[field])):
        record[field] = chat
        tally[Tally.formatted] += 1
    if isinstance(record[field], list):
        record[field] = [message for each in record[field] for message in _standard_messages(each)]
    if "system" not in named_fields(columns):
        _convert_system(record)
    if isinstance(record.get("tools"), list):
        record["tools"] = [each for tool in record["tools"] for each in _declarations(tool)]
    return record


def _move_chat(record: dict[str, Any], columns: ColumnsConfig, tally: Counter[Tally]) -> str | None:
    """Moves the record's only chat to the field `messages` and returns that name, or None if there is no such chat."""
    names = [name for name in record if name not in ("chosen", "rejected", "history") and is_message_list(record[name])]
    # A transcript beside a summary or a label is the question.
    if not (names or field_for(record, columns, "answer") or any(plain_name(name) in ANSWER_NAMES for name in record)):
        texts = {name: text for name, text in record.items() if isinstance(text, str) and name != "rejected"}
        names = [name for name, text in texts.items() if split_formatted_chat(text)]
    if len(names) != 1:
        return None
    tally[Tally.chosen] += names == ["chosen"]
    record["messages"] = record.pop(names[0])
    return "messages"


def _convert_system(record: dict[str, Any]) -> None:
    """Stores a system prompt that is given as a list of text parts as one text in the field `system`."""
    for name in ("system", "systemInstruction", "system_instruction"):
        value = record.get(name)
        parts = value.get("parts") if isinstance(value, dict) else value
        if isinstance(parts, list) and all(isinstance(_member(part, "text"), str) for part in parts):
            value = "\n".join(part["text"] for part in parts)
        if value:
            del record[name]
            record["system"] = value


def _declarations(tool: Any) -> list[Any]:
    declared = _member(tool, "functionDeclarations", "function_declarations")
    return declared if isinstance(declared, list) else [tool]


def _member(value: Any, *names: str) -> Any:
    """Returns the first of the fields `names` that `value` has, or None if it has none or is not an object."""
    return next((value[name] for name in names if value.get(name) is not None), None) if type(value) is dict else None


def _standard_messages(message: Any) -> list[Any]:
    """Converts one message. A Gemini message with the results of several tool calls becomes several messages."""
    if not isinstance(message, dict):
        return [message]
    message = dict(message)
    for name in message.keys() & {"role", "from"}:
        message[name] = SPEAKERS.get(str(message[name]).lower(), message[name])
    if isinstance(content := message.get("content"), list) and message.get("role") in SPEAKERS.values():
        message["content"] = [{"type": "text"} | part if _member(part, "text") else part for part in content]
    if message.get("parts") is None or content:
        return [message]
    parts = message.pop("parts")
    return _from_parts(message, parts if isinstance(parts, list) else [parts])


def _from_parts(message: dict[str, Any], parts: list[Any]) -> list[dict[str, Any]]:
    """Converts Gemini's `parts` to the text, reasoning and calls of `message`, preceded by any tool results."""
    texts = {"content": "", "reasoning_content": ""}
    calls = []
    results = []
    for part in parts:
        text = part if isinstance(part, str) else _member(part, "text")
        if call := _member(part, "functionCall", "function_call"):
            calls.append({"name": _member(call, "name"), "arguments": _member(call, "args")})
        elif result := _member(part, "functionResponse", "function_response"):
            results.append({"role": "tool", "content": _member(result, "response")})
        elif isinstance(text, str):
            texts["reasoning_content" if _member(part, "thought") else "content"] += text
        else:
            raise Unusable("has a part that is neither text nor a tool call, and is not trained on; leave the row out")
    if results and not (texts["content"] or calls):
        return results
    return [*results, message | texts | {"tool_calls": calls}]
