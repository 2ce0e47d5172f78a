"""Turns one record into its examples: one for each trained reply, with the chat before it as the prompt."""

import os
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from raft_ray.config import ColumnsConfig, DataConfig, Turns
from raft_ray.data.chats.messages import Messages, checked
from raft_ray.data.chats.tools import RESULT, last_question, read_tools
from raft_ray.data.chats.turns import Turn, TurnReader
from raft_ray.data.tables.record import is_nothing, named_fields, row_fields, unanswered_prompt, with_usual_names
from raft_ray.data.tables.shapes import check_trainable_text, history_pairs, why_left_out, with_answer
from raft_ray.data.tables.shown_choices import show_choices
from raft_ray.data.tables.tidy_texts import tidy_cell, without_empty_thinking
from raft_ray.data.tally import Tally
from raft_ray.errors import ConfigError
from raft_ray.matching.code import with_marked_result
from raft_ray.storage.files import home
from raft_ray.storage.json_files import Unusable

_FILE_NAME = re.compile(r"\S+\.(txt|md|prompt)|[\w.~/-]+/[\w.-]+")
_CONTEXT_FIELDS = ("teacher_context", "privileged_context", "teacher_prompt")
_INSTRUCTING = ("system", "developer")

RowFields = dict[str, Any]
"""The fields of a `Row` that come from the record's content rather than its position."""


def system_prompt(config: DataConfig) -> str | None:
    """Returns the text of `data.system`, from the file if it names one. Raises `ConfigError`."""
    text = config.system
    if not text:
        return None
    try:
        if os.path.isfile(home(text)) or _FILE_NAME.fullmatch(text):
            text = home(text).read_text(encoding="utf-8-sig").rstrip("\n")
        return checked(text, "it")
    except (OSError, UnicodeDecodeError, Unusable) as error:
        why = getattr(error, "strerror", None) or error
        raise ConfigError(f"data.system={config.system}: {why}; give the text itself, or a file in UTF-8") from error


def context_field(record: dict[str, Any], columns: ColumnsConfig) -> str | None:
    """Returns the name of the field with the record's text for the teacher, or None if it has none."""
    names = (columns.teacher_context, *_CONTEXT_FIELDS)
    return next((name for name in names if name and not is_nothing(record.get(name))), None)


class ExampleReader:
    """Converts a data set's raw rows into examples, each a chat with the assistant answer that follows it.

    Whatever it changes or leaves out is counted in `tally`.

    Args:
        is_test: the examples are questions, which keep their choices and need neither reasoning nor an answer.
        thinking: reasoning is trained on as thinking.
        prompts_alone: a prompt without an answer is a training example, since a teacher is named.
    """

    def __init__(
        self, config: DataConfig, tally: Counter[Tally], *, is_test: bool, thinking: bool, prompts_alone: bool = False
    ) -> None:
        self._needs_answer = not (is_test or prompts_alone)
        self._config, self._tally, self._is_test, self._thinking = config, tally, is_test, thinking
        self._system = system_prompt(config)

    def read(self, record: dict[str, Any], columns: ColumnsConfig, *, is_list: bool = False) -> Iterator[RowFields]:
        """Yields one example (the chat so far and its answer) per trained assistant reply in a raw data row.

        Examples come in chat order. An invalid row raises `Unusable` before anything is yielded.

        Args:
            is_list: the answer has several items, so it cannot be scored as one of the row's choices.
        """
        record = with_usual_names(record, columns)
        reason = why_left_out(record, columns)
        if reason and not (self._is_test and reason is Tally.unanswerable):
            self._tally[reason] += 1
            return
        try:
            last, reader = self._last_example(record, columns, with_choices=self._is_test and not is_list)
        except Unusable:
            if self._needs_answer or not (prompt := unanswered_prompt(record, columns)):
                raise
            self._tally[Tally.prompts_alone] += not self._is_test
            prompt = [each | {"content": tidy_cell(each["content"])} for each in prompt]
            yield {"messages": self._with_system(prompt), "answer": "", "answers": [], "fused": None} | (
                {} if self._is_test else self._teacher_context(record, columns)
            )
            return
        chat = last["messages"]
        places = [at for at, message in enumerate(chat) if message["role"] == "assistant"]
        replies = dict(zip([*places, len(chat)], reader.replies, strict=True))
        # A refined row is one turn already, and the replies before a question with choices are its few-shot prompt.
        is_single = last["fused"] is not None or last["choices"] is not None
        trained = [len(chat)] if is_single else self._trained(chat, replies)
        self._tally.update(reader.tally)
        if reader.tally[Tally.chats]:
            self._tally[Tally.examples] += len(trained)
        context = self._teacher_context(record, columns)
        for at in trained:
            fields = (last if at == len(chat) else _earlier_example(chat, at)) | context
            yield fields if self._is_test else self._with_reasoning(fields, replies)

    def _last_example(
        self, record: dict[str, Any], columns: ColumnsConfig, *, with_choices: bool
    ) -> tuple[RowFields, TurnReader]:
        """Parses a raw data row into the example whose answer is the final assistant reply.

        Also returns the `TurnReader` that parsed it, which holds the weight and reasoning of every assistant reply.
        """
        reader, named = TurnReader(), named_fields(columns)
        record = dict(with_answer(record, columns, reader.tally))
        check_trainable_text(record, columns)
        extras = {name: record.pop(name, None) for name in ("tools", "functions", "history") if name not in named}
        extras = {name: value for name, value in extras.items() if not is_nothing(value)}
        fields = row_fields(record, columns, with_choices=with_choices, reader=reader)
        if fields["fused"] is None:
            fields |= self._tidy(fields, is_chat=bool(reader.replies))
        chat, is_chat = fields["messages"], bool(reader.replies)
        if len(reader.replies) == sum(message["role"] == "assistant" for message in chat):
            reader.replies.append(Turn("assistant", fields["answer"]))
        if not is_nothing(reasoning := record.get(name := columns.reasoning or "reasoning_content")):
            reader.replies[-1].reasoning = checked(reasoning, name)
        if "history" in extras and not is_chat:
            history, at = TurnReader(), last_question(chat)
            chat[at:at] = history.read(history_pairs(extras["history"]), "history", answered=True)
            reader.replies[:0], reader.tools, is_chat = history.replies, history.tools, True
        if offered := extras.get("tools") or extras.get("functions"):
            reader.tools = read_tools(offered)
        if fields["fused"] is None:
            reader.tally[Tally.choices_shown] += self._show_choices(fields, record, columns)
        reader.tally[Tally.chats] = int(is_chat and fields["fused"] is None)
        fields["messages"] = [*filter(None, [reader.tools]), *self._with_system(chat)]
        return fields, reader

    def _tidy(self, fields: RowFields, *, is_chat: bool) -> RowFields:
        """Returns the texts of an example without empty thinking blocks. Those of a table's cells are also trimmed."""

        def tidy(text: str, role: str = "assistant") -> str:
            text = without_empty_thinking(text) if role == "assistant" else text
            return text if is_chat else tidy_cell(text)

        return {
            "messages": [each | {"content": tidy(each["content"], each["role"])} for each in fields["messages"]],
            "answer": tidy(fields["answer"]),
            "answers": list(dict.fromkeys(map(tidy, fields["answers"]))),
            "choices": fields["choices"] and list(map(tidy, fields["choices"])),
        }

    def _teacher_context(self, record: dict[str, Any], columns: ColumnsConfig) -> RowFields:
        name = context_field(record, columns)
        return {"teacher_context": checked(record[name], name)} if name else {}

    def _show_choices(self, fields: RowFields, record: dict[str, Any], columns: ColumnsConfig) -> bool:
        return show_choices(fields, record, columns)

    def _with_system(self, chat: Messages) -> Messages:
        if self._system is None or any(message["role"] in _INSTRUCTING for message in chat):
            return chat
        return [{"role": "system", "content": self._system}, *chat]

    def _trained(self, chat: Messages, replies: dict[int, Turn]) -> list[int]:
        """Returns the positions in `chat` of the assistant replies to train on.

        A reply must follow a user message or a tool result, and must not have weight 0. With `data.turns=last`, only
        the last such reply is returned.
        """
        answering = (at for at in replies if at and chat[at - 1]["role"] in ("user", RESULT))
        trained = [at for at in answering if replies[at].trained is not False]
        self._tally[Tally.context] += len(replies) - len(trained)
        if self._config.turns is Turns.last:
            self._tally[Tally.not_last] += len(trained[:-1])
            return trained[-1:]
        return trained

    def _with_reasoning(self, fields: RowFields, replies: dict[int, Turn]) -> RowFields:
        """Prepends reasoning as a `<think>` block to the answer, if thinking is enabled.

        Tool calls since the last question get their reasoning too, because chat templates keep it there.
        """
        chat = list(fields["messages"])
        own = replies[len(chat)]
        if own.reasoning:
            self._tally[Tally.thinking if self._thinking else Tally.reasoning_dropped] += 1
        if not self._thinking:
            return fields
        for at in filter(replies.__contains__, range(last_question(chat), len(chat))):
            chat[at] = {"role": "assistant", "content": _after_thinking(replies[at], chat[at]["content"])}
        answers = {name: _after_thinking(own, fields[name]) for name in ("answer", "rewrite", "fused") if fields[name]}
        return fields | answers | {"messages": chat}


def _earlier_example(chat: Messages, at: int) -> RowFields:
    answer = chat[at]["content"]
    fields = {"messages": chat[:at], "answer": answer, "answers": with_marked_result([answer])}
    return fields | dict.fromkeys(("choices", "rewrite", "fused"))


def _after_thinking(turn: Turn, answer: str) -> str:
    if not turn.reasoning or answer.lstrip().startswith("<think>"):
        return answer
    reasoning = turn.reasoning.strip().removeprefix("<think>").removesuffix("</think>").strip()
    return f"<think>\n{reasoning}\n</think>\n\n{answer}"
