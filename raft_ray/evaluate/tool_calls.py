"""Finds the tool calls in a model's response, and compares them with the right ones by name and argument values.

Each model family writes calls its own way. These notations are read:

    {"name": "dim", "arguments": {"room": "hall"}}                      Qwen, Llama, Mistral, SmolLM
    <function=dim><parameter=room>hall</parameter></function>           Qwen 3.5, Nemotron
    <tool_call>dim<arg_key>room</arg_key><arg_value>hall</arg_value>    GLM
    [dim(room="hall")]                                                  LFM, Llama 4
    dim{"room": "hall"}                                                 newer Mistral, without its special tokens
"""

import ast
import json
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from raft_ray.data.chats.tools import ToolCall, read_calls
from raft_ray.storage.json_files import Unusable

_TAGGED = [
    (r"<function=([^>]+)>(.*?)</function>", r"<parameter=([^>]+)>\n?(.*?)\n?</parameter>"),
    (r"<tool_call>([\w.-]+)\s*(.*?)</tool_call>", r"<arg_key>(.*?)</arg_key>\s*<arg_value>(.*?)</arg_value>"),
]
"""The patterns of a call and of its arguments."""


class _Untyped(str):
    """A tool call's argument that was written between XML tags, and so may stand for a string or any other value."""


def makes_calls(response: str, right: Sequence[ToolCall]) -> bool:
    """Returns whether a response makes exactly the `right` calls, in any order.

    Example:
        >>> right = [{"name": "dim", "arguments": {"room": "hall", "level": 2}}]
        >>> makes_calls('{"arguments": {"level": 2.0, "room": "hall"}, "name": "dim"}', right)
        True
        >>> makes_calls("[dim(room='hall')]", right)
        False
    """
    made = list(_tagged_calls(response)) or _python_calls(response) or list(_json_calls(response))
    for call in right:
        same = [each for each in made if each["name"] == call["name"] and _equal(each["arguments"], call["arguments"])]
        if not same:
            return False
        made.remove(same[0])
    return not made


def _equal(said: Any, right: Any) -> bool:
    if isinstance(said, _Untyped) and not isinstance(right, str):
        for parse in (json.loads, ast.literal_eval):
            with suppress(ValueError, SyntaxError, TypeError, RecursionError):
                return _equal(parse(said), right)
    if isinstance(said, dict) and isinstance(right, dict):  # Arrow fills in null for other rows' arguments.
        return all(_equal(said.get(name), right.get(name)) for name in said.keys() | right.keys())
    if isinstance(said, list) and isinstance(right, list):
        return len(said) == len(right) and all(map(_equal, said, right, strict=False))
    return bool(said == right) and isinstance(said, bool) == isinstance(right, bool)


def _tagged_calls(response: str) -> Iterator[ToolCall]:
    for call, argument in _TAGGED:
        for name, body in re.findall(call, response, re.DOTALL):
            arguments = {key: _Untyped(value) for key, value in re.findall(argument, body, re.DOTALL)}
            yield {"name": name, "arguments": arguments}


def _python_calls(response: str) -> list[ToolCall]:
    if found := re.search(r"\[[\w.]+\(.*\)\]", response, re.DOTALL):
        with suppress(ValueError, SyntaxError, TypeError, AttributeError, RecursionError):
            listed: Any = ast.parse(found[0], mode="eval").body
            return [
                {
                    "name": ast.unparse(call.func),
                    "arguments": {keyword.arg: ast.literal_eval(keyword.value) for keyword in call.keywords},
                }
                for call in listed.elts
            ]
    return []


def _json_calls(response: str) -> Iterator[ToolCall]:
    decode, end = json.JSONDecoder().raw_decode, 0
    for opening in re.finditer(r"(?<![\w.-])([\w.-]*)\{", response):
        if opening.start() < end:
            continue
        with suppress(ValueError, RecursionError, Unusable):
            value, end = decode(response, opening.end() - 1)
            is_whole = "name" in value and value.keys() & {"arguments", "parameters"}
            yield from read_calls(value if is_whole or not opening[1] else {"name": opening[1], "arguments": value}, "")
