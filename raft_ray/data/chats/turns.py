"""Reads a whole conversation: its replies with their calls and reasoning, and which of them are trained on."""

import json
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from raft_ray.data.chats.messages import (
    WEIGHT_FIELDS,
    Messages,
    checked,
    numbered_messages,
    read_message,
    read_weight,
    writable,
)
from raft_ray.data.chats.tools import RESULT, TOOLS, ToolCall, join_calls, read_calls, read_tools
from raft_ray.data.tally import Tally
from raft_ray.storage.json_files import Unusable

_CALL_ROLES = ("function_call", "tool_call")
_RESULT_ROLES = (RESULT, "observation", "function", "function_response", "tool_response", "ipython")
_REASONING_FIELDS = ("reasoning_content", "reasoning", "thinking")


@dataclass
class Turn:
    """A parsed chat message with its tool calls, reasoning and loss weight.

    Consecutive assistant messages are merged into one turn.
    """

    role: str
    text: str
    calls: list[ToolCall] = field(default_factory=list)
    reasoning: str = ""
    trained: bool | None = None
    """Whether the message's weight marks it as trained on; None if it has no weight."""
    call_id: Any = None
    """The id of the call whose result this is."""

    def message(self) -> dict[str, str]:
        return {"role": self.role, "content": writable(join_calls(self.text, self.calls), "a tool call")}


@dataclass
class TurnReader:
    """Parses the chat of one record, and keeps its tools, reasoning and weights, which plain messages cannot hold."""

    replies: list[Turn] = field(default_factory=list)
    """The turn of each assistant message that `read` has returned."""
    tools: dict[str, str] | None = None
    """The `tools` message, if the chat has one or needs one."""
    tally: Counter[Tally] = field(default_factory=Counter)

    def read(self, value: Any, name: str, *, answered: bool, context: int = 0) -> Messages:
        """Returns the messages in the record's field `name`. Raises `Unusable`.

        Args:
            answered: another field has the answer, so a closing user message is the question.
            context: the number of leading messages that are a prompt, and are trained on only if a weight says so.
        """
        turns: list[Turn] = []
        for number, message in numbered_messages(value, name):
            if message.get("role") == TOOLS:
                self.tools = read_tools(message.get("content"))
                continue
            turn = _turn(message, number)
            if number <= context and turn.trained is None:
                turn.trained = False
            if turns and turn.role == turns[-1].role == "assistant":
                self.tally[Tally.joined] += not turn.calls
                turn = _joined(turns.pop(), turn)
            turns.append(turn)
        if not turns:
            raise Unusable(f"field '{name}' has no messages")
        self.replies = [turn for turn in turns if turn.role == "assistant"]
        while self.replies and not answered and turns[-1].role != "assistant":
            turns.pop()
            self.tally[Tally.closing] += 1
        if any(turn.calls or turn.role == RESULT for turn in turns):
            self.tools = self.tools or read_tools([])
            _order_results(turns)
        return [turn.message() for turn in turns]


def _turn(message: dict[str, Any], number: int) -> Turn:
    what = f"message {number}"
    rest = {name: value for name, value in message.items() if value is not None}
    role_field, content_field = ("from", "value") if "from" in rest and "role" not in rest else ("role", "content")
    role, content = rest.pop(role_field, None), rest.pop(content_field, None)
    if rest.pop("content", None):
        raise Unusable(f"{what} has a field 'content': nothing reads it beside 'from'; call it 'value'")
    turn = Turn("", "", trained=_trained(rest, what))
    calls = [rest.pop(name, None) for name in ("tool_calls", "function_call")]
    thoughts = [rest.pop(name, None) for name in _REASONING_FIELDS]
    if role in _CALL_ROLES:
        role, content, calls = "assistant", None, [content]
    elif role in _RESULT_ROLES:
        turn.role, turn.text, turn.call_id = RESULT, writable(_result(content), what), rest.get("tool_call_id")
        return turn
    elif isinstance(content, list):
        calls += _values(content, "tool_call")
        thoughts += _values(content, "reasoning")
        content = [_with_text(part) for part in content if _kind(part) not in ("tool_call", "reasoning")]
    turn.calls = [call for each in calls if each for call in read_calls(each, f"the tool call of {what}")]
    turn.reasoning = "\n\n".join(checked(each, f"reasoning of {what}") for each in thoughts if str(each or "").strip())
    only_calls = bool(turn.calls) and not str(content or "").strip()
    said = read_message(
        {"role": role, "content": join_calls("", turn.calls) if only_calls else content, **rest}, number
    )
    turn.role, turn.text = said["role"], "" if only_calls else said["content"]
    if turn.role != "assistant" and (turn.calls or turn.reasoning):
        raise Unusable(f"{what} has tool calls or reasoning, which only an assistant's message can have")
    return turn


def _trained(message: dict[str, Any], what: str) -> bool | None:
    """Pops the message's weight fields and returns whether it is trained on, or None if it has no weight."""
    said = []
    for name in (*WEIGHT_FIELDS, "loss_weight"):
        if (value := message.pop(name, "")) != "":
            said.append(read_weight(value))
            if said[-1] is None:
                raise Unusable(f"{what} has {name} {value!r}; an answer counts whole or not at all, so write 1 or 0")
    return all(said) if said else None


def _kind(part: Any) -> Any:
    return part.get("type") if isinstance(part, dict) else None


def _values(parts: list[Any], kind: str) -> list[Any]:
    return [part.get("value") or part.get("text") or part for part in parts if _kind(part) == kind]


def _with_text(part: Any) -> Any:
    """Moves a text part's `value` field, as LLaMA-Factory calls it, to `text`."""
    is_renamed = _kind(part) == "text" and part.get("text") is None and "value" in part
    return {**part, "text": part["value"], "value": None} if is_renamed else part


def _result(content: Any) -> str:
    """Returns a tool's result as text. It may be empty."""
    if isinstance(content, list) and content and all(_kind(part) == "text" for part in content):
        return "".join(str(_with_text(part).get("text") or "") for part in content)
    if content is None or isinstance(content, str):
        return content or ""
    return json.dumps(content, ensure_ascii=False, default=str)


def _joined(first: Turn, second: Turn) -> Turn:
    return Turn(
        role="assistant",
        text="\n\n".join(filter(None, [first.text, second.text])),
        calls=first.calls + second.calls,
        reasoning="\n\n".join(filter(None, [first.reasoning, second.reasoning])),
        trained=False not in (first.trained, second.trained),
    )


def _order_results(turns: list[Turn]) -> None:
    """Puts the results of parallel calls into the order of the calls. Most templates show no ids to match them by."""
    for start, turn in enumerate(turns, start=1):
        ids = [call.get("id") for call in turn.calls]
        results = turns[start : start + len(ids)]
        if all(result.call_id and result.call_id in ids for result in results):
            turns[start : start + len(ids)] = sorted(results, key=lambda result: ids.index(result.call_id))
