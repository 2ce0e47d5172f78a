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

from pydantic import BaseModel, Field, PositiveInt, ValidationError

from raft_ray.distill.streams import Response, Stream
from raft_ray.errors import DataError, RaftError
from raft_ray.models.chat import Chat
from raft_ray.models.prompts import EncodedRow
from raft_ray.storage.json_files import read_lines

Line = dict[str, Any]


class _Example(BaseModel, strict=True):
    messages: list[dict[str, str]] = Field(min_length=1)
    answer: str | None = None
    truncated: bool | None = None
    answer_tokens: PositiveInt | None = None
    teacher: list[dict[str, str]] | None = None


def read_examples(path: Path, stream: Stream) -> Iterator[Line]:
    """Yields the lines of a stream's file. Raises `RaftError` for a line that is no example of `stream`."""
    fix = "put the file back as it was, or start anew with --run-dir"
    for where, line in read_lines(path):
        try:
            example = _Example.model_validate(line)
        except ValidationError as error:
            raise RaftError(f"{where}: has no valid `{error.errors()[0]['loc'][0]}`; {fix}") from error
        if example.answer is None and _needs_answer(stream):
            raise RaftError(f"{where}: has no `answer`; {fix}")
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
