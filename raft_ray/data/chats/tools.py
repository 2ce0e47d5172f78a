"""Represents tools, calls and results as plain messages, so that every table and file of a run holds them as text.

A chat with tools begins with a message of the role `tools`, whose content is the JSON list of their definitions. In
such a chat, and only there, an assistant's content may end with calls:

    <tool_call>
    {"name": "dim", "arguments": {"room": "hall"}}
    </tool_call>

Results have the role `tool` and follow in the order of their calls. No model reads this form: `structured_chat` turns
it into what chat templates take.
"""

import json
import re
from collections.abc import Sequence
from typing import Any

from raft_ray.data.chats.messages import Messages, writable
from raft_ray.storage.json_files import Unusable

TOOLS, RESULT = "tools", "tool"
CALL_OPENS, CALL_CLOSES = "<tool_call>", "</tool_call>"
_CALL = re.compile(rf"^{CALL_OPENS}\n(\{{.*\}})\n{CALL_CLOSES}$", re.MULTILINE)

ToolCall = dict[str, Any]
"""A tool call: `name`, `arguments` as an object, and the `id` if the source has one."""


def read_tools(value: Any) -> dict[str, str]:
    """Packs a row's tool definitions as JSON into a chat message with the role `tools`.

    Each definition is a function schema, with or without OpenAI's `{"type": "function", ...}` wrapper. Raises
    `Unusable` if one is malformed.
    """
    tools = []
    for tool in _objects(value, "field 'tools'"):
        tool = tool if "function" in tool else {"type": "function", "function": tool}
        if not (isinstance(tool["function"], dict) and isinstance(tool["function"].get("name"), str)):
            raise Unusable("field 'tools' has a tool without a name")
        tools.append(tool)
    return {"role": TOOLS, "content": writable(_dumps(tools), "field 'tools'")}


def read_calls(value: Any, what: str) -> list[ToolCall]:
    """Parses one or more tool calls, given as objects or JSON text, into dicts with `name` and `arguments`.

    OpenAI's `function` wrapper is optional. Raises `Unusable`, beginning with `what`, for a malformed call.
    """
    calls = []
    for call in _objects(value, what):
        function = call.get("function") or call
        if not (isinstance(function, dict) and isinstance(function.get("name"), str) and function["name"]):
            raise Unusable(f"{what} has no function name")
        arguments = _parsed(function.get("arguments") or function.get("parameters") or {}, f"'arguments' of {what}")
        if not isinstance(arguments, dict):
            raise Unusable(f"'arguments' of {what} is not a JSON object")
        calls.append(
            {"name": function["name"], "arguments": arguments, **({"id": str(call["id"])} if call.get("id") else {})}
        )
    return calls


def join_calls(text: str, calls: Sequence[ToolCall]) -> str:
    """Serialises an assistant message as one string: `text`, then each tool call as JSON between tags."""
    return "\n".join(filter(None, [text, *(f"{CALL_OPENS}\n{_dumps(call)}\n{CALL_CLOSES}" for call in calls)]))


def split_calls(content: str) -> tuple[str, list[ToolCall]]:
    """Splits an assistant message into its text and the tagged JSON tool calls at its end.

    Content that does not end with well-formed calls is returned whole, with an empty list.

    Example:
        >>> split_calls(join_calls("One moment.", [{"name": "dim", "arguments": {}}]))
        ('One moment.', [{'name': 'dim', 'arguments': {}}])
    """
    first = _CALL.search(content) if CALL_OPENS in content else None
    if first is None or _CALL.sub("", content[first.start() :]).strip():
        return content, []
    try:
        calls = [call for text in _CALL.findall(content) for call in read_calls(text, "a call")]
    except Unusable:
        return content, []
    return content[: first.start()].removesuffix("\n"), calls


def without_call_ids(content: str) -> str:
    """Removes the `id` of each tool call in an assistant message, since ids mean nothing to a model as text."""
    text, calls = split_calls(content)
    return join_calls(text, [{"name": call["name"], "arguments": call["arguments"]} for call in calls])


def has_tools(messages: Sequence[dict[str, str]]) -> bool:
    """Returns whether a chat begins with a message of tool definitions, and so may hold tool calls and results."""
    return bool(messages) and messages[0]["role"] == TOOLS


def last_question(messages: Sequence[dict[str, str]]) -> int:
    """Returns the index of the last user message, after which there are only calls and their results."""
    return next((at for at in reversed(range(len(messages))) if messages[at]["role"] == "user"), len(messages) - 1)


def without_tools(messages: Messages) -> Messages:
    """Removes tool definitions, calls and results from a chat, for models that need not know tools.

    A chat with tools is also cut after its last user message. Any other chat is returned unchanged.
    """
    if not has_tools(messages):
        return messages
    said = messages[1 : last_question(messages) + 1]
    return [each for each in said if each["role"] != RESULT and not (each["role"] == "assistant" and _calls(each))]


def structured_chat(messages: Messages) -> tuple[list[dict[str, Any]], list[Any] | None]:
    """Returns the `conversation` and `tools` arguments of transformers' `apply_chat_template`."""
    if not has_tools(messages):
        return list(messages), None
    chat: list[dict[str, Any]] = []
    unanswered: list[ToolCall] = []
    for message in messages[1:]:
        fields: dict[str, Any] = {}
        if message["role"] == "assistant":
            fields["content"], unanswered = split_calls(message["content"])
            if unanswered:
                fields["tool_calls"] = list(map(_as_openai, unanswered))
        elif message["role"] == RESULT and unanswered:
            call = unanswered.pop(0)
            fields = {"name": call["name"], **({"tool_call_id": call["id"]} if "id" in call else {})}
        chat.append(message | fields)
    return chat, json.loads(messages[0]["content"]) or None


def _calls(message: dict[str, str]) -> list[ToolCall]:
    return split_calls(message["content"])[1]


def _as_openai(call: ToolCall) -> dict[str, Any]:
    function = {"name": call["name"], "arguments": call["arguments"]}
    return {**({"id": call["id"]} if "id" in call else {}), "type": "function", "function": function}


def _dumps(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, default=str)


def _parsed(value: Any, what: str) -> Any:
    try:
        return json.loads(value) if isinstance(value, str) else value
    except ValueError, RecursionError:
        raise Unusable(f"{what} is not JSON") from None


def _objects(value: Any, what: str) -> list[dict[str, Any]]:
    """Parses a dict, a list of dicts, or the JSON text of either into a list of dicts.

    Raises `Unusable`, beginning with `what`, for anything else.
    """
    value = _parsed(value, what)
    objects = [_parsed(each, what) for each in (value if isinstance(value, list) else [value])]
    if not all(isinstance(each, dict) for each in objects):
        raise Unusable(f"{what} is not a JSON object or a list of them")
    return objects
