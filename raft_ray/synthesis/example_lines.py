"""Encodes the examples of any stream. An example is a line of JSON with these keys:

| key | meaning |
|---|---|
| `messages` | the chat that the student reads |
| `answer` | the target of the cross-entropy, or the stored response; a stream that only samples needs none |
| `truncated` | optional: the answer goes on, so it gets no end-of-turn token |
| `answer_tokens` | optional: only this many of the answer's first tokens are trained |
| `teacher` | optional: the chat that the teacher reads in place of `messages` |

Other keys, such as the `row` that an example is about, are only kept in the file.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pydantic import BaseModel, Field, JsonValue, PositiveInt, ValidationError

from raft_ray.config import Response
from raft_ray.config.streams import Stream
from raft_ray.errors import DataError, RaftError
from raft_ray.models.chat import Chat
from raft_ray.models.prompts import EncodedRow
from raft_ray.storage.json_files import read_lines

Line = dict[str, Any]


class _Message(BaseModel, strict=True):
    role: str
    content: str


class _Example(BaseModel, strict=True, extra="allow"):
    __pydantic_extra__: dict[str, JsonValue] = Field(init=False)

    messages: list[_Message] = Field(min_length=1)
    answer: str | None = None
    truncated: bool | None = None
    answer_tokens: PositiveInt | None = None
    teacher: list[_Message] | None = None


def example_fault(line: object, stream: Stream) -> str | None:
    """Returns what keeps `line` from being an example of `stream`, as a phrase, or None if it is one."""
    try:
        example = _Example.model_validate(line)
    except ValidationError as error:
        return f"has no valid `{next(iter(error.errors()[0]['loc']), 'messages')}`"
    return "has no `answer`" if example.answer is None and _needs_answer(stream) else None


def read_examples(path: Path, stream: Stream) -> Iterator[Line]:
    """Yields the lines of a stream's file. Raises `RaftError` for a line that is no example of `stream`."""
    for where, line in read_lines(path, is_whole=True):
        if fault := example_fault(line, stream):
            raise RaftError(f"{where}: {fault}; put the file back as it was, or start anew with --run-dir")
        yield line


def encode_example(line: Line, stream: Stream, chat: Chat, context: int, index: int = 0) -> EncodedRow:
    """Returns the token ids of one example of `stream`, as the row `index`.

    Raises:
        DataError: if the chat template refuses the example, or if it is longer than `context`.
    """
    messages = line["messages"]
    prompt, answer = chat.prompt(messages), []
    if _needs_answer(stream):
        turn = chat.turn(messages, line["answer"])
        # An answer that was truncated before its first word keeps the end-of-turn token.
        answer = ((line.get("truncated") and turn[:-1]) or turn)[: line.get("answer_tokens")]
    teacher_prompt = []
    if stream.scored:
        teacher_prompt = chat.prompt(line["teacher"]) if line.get("teacher") else prompt
    read, written = max(len(prompt), len(teacher_prompt)), max(len(answer), stream.max_new_tokens)
    if read + written > context:
        raise DataError(
            f"{read} tokens of prompt and {written} of response do not fit a context of {context}; raise "
            "model.context, or lower the token limit of these responses"
        )
    response = tuple(answer) if stream.response is Response.stored else ()
    return EncodedRow(index, prompt, answer if stream.cross_entropy else [], teacher_prompt, response, stream.name)


def show_example(line: Line) -> dict[str, str]:
    """Returns the cells that the report shows of an example, by their column."""
    cells = {"Prompt": line["messages"][-1]["content"]}
    if "answer" in line:
        cells["Answer"] = line["answer"] + "…" * bool(line.get("truncated"))
    return cells


def _needs_answer(stream: Stream) -> bool:
    return bool(stream.cross_entropy) or stream.response is Response.stored
