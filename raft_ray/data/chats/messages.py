"""Parses a record's chat into messages with a role and content. Unknown fields are errors, never silently dropped.

ShareGPT's `from` and `value` are read as well. Content is text, or a list of text parts, which are joined. Whether the
chat template accepts a role is checked later, with the tokenizer (`raft_ray.checks.preflight`).

`raft_ray.data.chats.turns` adds tools, reasoning and joined replies on top of these functions. `read_chat` must not
gain them, since the migration reads the chats of the first releases with it.
"""

from collections.abc import Iterator
from typing import Any

from raft_ray.compat.notices import warn_once
from raft_ray.storage.json_files import Unusable
from raft_ray.system.whitespace import visible

Messages = list[dict[str, str]]
"""A chat: `role` and `content` of each message."""

ROLES = ("system", "developer", "user", "assistant")
_ROLE_OF = {"human": "user", "gpt": "assistant", "chatgpt": "assistant"}

METADATA = frozenset(
    {"annotations", "created", "created_at", "date", "id", "lang", "language", "message_id", "model", "timestamp"}
)
"""Message fields that are ignored if they hold a string or a number, since they do not affect training."""

DROPPED_MESSAGE_FIELDS = ("name", "reasoning_content", "reasoning")
"""Message fields that are left out with a warning, since the chat is whole without them."""

WEIGHT_FIELDS = ("weight", "train", "training", "loss")
"""The names that data formats use for the flag that marks a message as trained on."""
TRAINED_VALUES = {"1": True, "1.0": True, "true": True, "0": False, "0.0": False, "false": False}
_FIXES = dict.fromkeys(("tool_calls", "function_call"), "tool calls are not trained on; leave the row out")


def read_chat(value: Any, field: str) -> Messages:
    """Validates a chat and returns the `role` and `content` of each message.

    `weight` may be 1 (`train` or `loss` true) on any message, and 0 (false) on all but the last, the only trained one.

    Args:
        field: the name of the record field that holds `value`, for error messages.

    Raises:
        Unusable: for a role outside `ROLES`, a non-text part, or a non-empty extra field outside `METADATA`. The error
            names the message and the field.
    """
    return [read_message(message, number, number == len(value)) for number, message in numbered_messages(value, field)]


def numbered_messages(value: Any, field: str) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yields each message of a chat with its number, from 1. Raises `Unusable` unless `value` is a list of objects."""
    if not isinstance(value, list) or not value:
        raise Unusable(f"field '{field}' is not a list of messages")
    for number, message in enumerate(value, start=1):
        yield number, _as_object(message, number)


def _as_object(message: Any, number: int) -> dict[str, Any]:
    if not isinstance(message, dict):
        raise Unusable(f"message {number} is not an object with role and content")
    return message


def read_weight(value: Any) -> bool | None:
    """Parses a chat message's loss weight: True for 1 (train on it), False for 0, and None if it means neither."""
    return TRAINED_VALUES.get(str(value).strip().lower())


def checked(value: Any, what: str) -> str:
    """Returns `value` if it is valid text with visible characters. Otherwise raises `Unusable`, prefixed with
    `what`.
    """
    if not isinstance(value, str):
        raise Unusable(f"{what} is not text ({type(value).__name__}){_how_to_convert(value)}")
    if not writable(value, what).strip():
        raise Unusable(f"{what} is empty")
    if not visible(value):
        raise Unusable(f"{what} has nothing but control and zero-width characters")
    if "\0" in value:
        raise Unusable(f"{what} has a NUL character; remove it")
    return value


def writable(text: str, what: str) -> str:
    """Returns `text` if it can be encoded as UTF-8, as tokenizers and files require.

    Raises:
        Unusable: if it cannot. The message begins with `what`.
    """
    try:
        text.encode("utf-8")
    except UnicodeEncodeError:
        raise Unusable(f"{what} has half of a surrogate pair, which is no character") from None
    return text


def read_message(message: Any, number: int, is_last: bool = False) -> dict[str, str]:
    """Validates one chat message in OpenAI's or ShareGPT's format, and returns its role and text.

    Raises `Unusable`, naming the message's position `number`, for an unknown role, non-text content, an unsupported
    extra field or an invalid weight.
    """
    message = _as_object(message, number)
    is_sharegpt = "role" not in message and {"from", "value"} <= message.keys()
    role_field, content_field = ("from", "value") if is_sharegpt else ("role", "content")
    for name, value in message.items():
        if name in (role_field, content_field) or value in (None, "", [], {}):
            continue
        if name in DROPPED_MESSAGE_FIELDS:
            warn_once(f"messages have a field '{name}', which is left out; to train on it, write it into the content")
            continue
        if name in WEIGHT_FIELDS:
            trained = read_weight(value)
            ignored = trained or (trained is False and not is_last)
            wrong = f"{name} {value!r}; an answer counts whole: leave the row or the field out"
        else:
            ignored = value is False or (name in METADATA and isinstance(value, str | int | float))
            wrong = f"a field '{name}': {_FIXES.get(name, 'nothing reads it; remove the field')}"
        if not ignored:
            raise Unusable(f"message {number} has {wrong}")
    role = _ROLE_OF.get(str(message.get(role_field)), message.get(role_field))
    if role not in ROLES:
        raise Unusable(f"message {number} has role {role!r}; it must be one of {', '.join(ROLES)}")
    content = message.get(content_field)
    if isinstance(content, list) and content:
        content = "".join(_part(part, number, place) for place, part in enumerate(content, start=1))
    return {"role": role, "content": checked(content, f"content of message {number}")}


def _part(part: Any, number: int, place: int) -> str:
    kind = part.get("type") if isinstance(part, dict) else type(part).__name__
    where = f"part {place} of message {number}"
    if kind != "text":
        raise Unusable(f"{where} is of type {kind!r}; only text parts are read")
    for name, value in part.items():
        if name not in ("type", "text") and value not in (None, "", [], {}):
            raise Unusable(f"{where} has a field '{name}': nothing reads it; remove the field")
    if not isinstance(part.get("text"), str):
        raise Unusable(f"{where} has no text")
    return str(part["text"])


def _how_to_convert(value: Any) -> str:
    if type(value) is int:
        return "; write it in quotes, or name the choices that it numbers from 0 on with data.columns.choices"
    if isinstance(value, bool | float):
        return "; write it in quotes"
    if isinstance(value, dict):
        return (
            f"; data.columns can name a part of it after a dot ({', '.join(value)}), or write it as text (json.dumps)"
        )
    if isinstance(value, list) and value and isinstance(value[0], dict):
        return "; a chat belongs in data.columns.messages, its answer included; write other JSON as text (json.dumps)"
    if isinstance(value, list):
        return "; it must be one text" if value else "; it is empty"
    return ""
