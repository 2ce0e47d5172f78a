"""What the student and the teacher read, as token ids, and the exact join of prompt and response.

Student: the chat, then its response. Teacher: the same chat with the last question put into the teacher template
together with the reference answer (Eq. 7), or asked again after the reference as an earlier turn
(`teacher.reference`), then the *student's* response ids, verbatim. Nothing is ever decoded and encoded
again, so both read the same tokens at every response position.

`raft_ray.models.chat` turns a chat into ids.
"""

import hashlib
import sys
from array import array
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any

import numpy as np

from raft_ray.config import OnLongReference, TeacherConfig
from raft_ray.config.streams import DOMAIN
from raft_ray.data.chats.messages import Messages
from raft_ray.data.chats.tools import RESULT, has_tools, last_question, split_calls, without_call_ids
from raft_ray.errors import DataError
from raft_ray.maths.sequences import common_prefix_length
from raft_ray.models.chat import Chat
from raft_ray.models.templates import asking, load_prompt, with_context
from raft_ray.models.thinking import without_thinking


@dataclass(frozen=True)
class EncodedRow:
    """The token ids of one training example: the student's prompt, the target answer and the teacher's prompt."""

    row: int
    """Index in the training set; the rows of other streams are numbered on from its end."""
    prompt: list[int]
    """What the student reads before it answers."""
    answer: list[int]
    """The target of the cross-entropy, its end-of-turn token included; empty in a stream without that loss."""
    teacher_prompt: list[int]
    """What the teacher reads before the student's response; empty for rows that no teacher scores."""
    response: tuple[int, ...] = ()
    """The stored response, which the teacher scores."""
    stream: str = DOMAIN
    """The name of the example's stream (`raft_ray.config.streams`)."""


class EncodedRows(Mapping[int, EncodedRow]):
    """A compact table of encoded rows with consecutive indices.

    Token ids are stored in flat arrays at 4 bytes each, which all actors of a node share through Ray's object store.
    Python lists would cost each actor 36 bytes per token.
    """

    def __init__(self, rows: Iterable[EncodedRow] = ()) -> None:
        self._first = 0
        self._ids: Any = array("i")
        self._ends: Any = array("q", [0])
        """The end offsets in `_ids` of each row's four parts: prompt, answer, teacher's prompt and response."""
        self._prefixes: Any = array("i")
        """The beginnings that prompts share with the prompt before them. A chat's turns all extend the same one."""
        self._shared: Any = array("q")
        """For each row, where its prefix starts, and how many ids of it the student's and teacher's prompts have."""
        self._last_prompt: list[int] = []
        self._stream_names = [DOMAIN]
        self._streams: Any = array("b")
        """For each row, the index of its stream in `_stream_names`."""
        self._wordings: dict[int, list[int]] = {}
        """For a row with reworded questions, the indices of all its wordings, its own first."""
        self.give_aways: list[list[int]] = []
        """The token ids of each word that the teacher's targets leave out (`raft_ray.distill.give_aways`)."""
        self.domain_rows: dict[str, range] = {}
        """The indices of each domain's rows, if the table has several (`data.domains`)."""
        self.extend(rows)

    def domain_of(self, row: int) -> str:
        """Returns the name of a row's domain, which is empty if it has none."""
        return next((name for name, rows in self.domain_rows.items() if row in rows), "")

    def add_wording(self, row: EncodedRow) -> None:
        """Appends `row` to the table as a paraphrase of the existing training example with the index `row.row`.

        The row's own question with another answer takes the place of the row.
        """
        index = self._first + len(self)
        own = self[row.row]
        wordings = self._wordings.setdefault(row.row, [row.row])
        if row.prompt == own.prompt and row.answer != own.answer:
            wordings[0] = index
        else:
            wordings.append(index)
        self.extend([replace(row, row=index)])

    def wording(self, row: int, epoch: int) -> int:
        """Returns the table index of the phrasing of example `row` to train on in `epoch`.

        The first epoch uses the original question. Later epochs cycle through it and its paraphrases.
        """
        wordings = self._wordings.get(row, [row])
        return wordings[(epoch + row) % len(wordings) if epoch else 0]

    def extend(self, rows: Iterable[EncodedRow]) -> None:
        """Appends rows with the next indices. An unpickled table cannot be extended."""
        for row in rows:
            if not self:
                self._first = row.row
            if row.row != self._first + len(self):
                raise ValueError(f"row {row.row} comes after row {self._first + len(self) - 1}")
            of_prompt, of_teacher = self._add_prefix(row)
            for part in (row.prompt[of_prompt:], row.answer, row.teacher_prompt[of_teacher:], row.response):
                self._ids.extend(part)
                self._ends.append(len(self._ids))
            if row.stream not in self._stream_names:
                self._stream_names.append(row.stream)
            self._streams.append(self._stream_names.index(row.stream))

    def indices(self, stream: str = DOMAIN) -> list[int]:
        """Returns the indices of a stream's examples. Those of the user's table include the other wordings."""
        found = (index for index, own in enumerate(self._streams, self._first) if self._stream_names[own] == stream)
        return [index for index in found if self.wording(index, 0) == index]

    def _add_prefix(self, row: EncodedRow) -> tuple[int, int]:
        """Stores the leading token ids that this row's prompt shares with the previous row's, to avoid duplicates.

        Returns how many leading ids of the student's prompt and of the teacher's prompt that shared prefix covers.
        """
        shared = common_prefix_length(self._last_prompt, row.prompt)
        start, stored = self._shared[-3:-1] or (0, 0)
        if shared > stored:
            if start + stored < len(self._prefixes):  # The stored prefix goes on in another way.
                start, stored = len(self._prefixes), 0
            self._prefixes.extend(row.prompt[stored:shared])
        of_teacher = common_prefix_length(row.prompt[:shared], row.teacher_prompt)
        self._shared.extend((start, shared, of_teacher))
        self._last_prompt = row.prompt
        return shared, of_teacher

    def nearest(self, tokens: int, response: int = 0) -> EncodedRow:
        """Returns the training set's example whose length is closest to `tokens`. Other streams are skipped.

        A row's length is its prompt plus the longer of its answer and `response` tokens.
        """
        prompt, answer, *_ = np.diff(self._ends).reshape(-1, 4).T
        prompt = prompt + np.asarray(self._shared[1::3])
        is_other = np.asarray(self._streams) != 0
        distance = np.where(is_other, sys.maxsize, np.abs(prompt + np.maximum(answer, response) - tokens))
        return self[self._first + int(distance.argmin())]

    def __getstate__(self) -> dict[str, Any]:
        # numpy arrays are unpickled without a copy.
        return {key: np.asarray(value) if isinstance(value, array) else value for key, value in vars(self).items()}

    def __getitem__(self, row: int) -> EncodedRow:
        place = row - self._first
        if not 0 <= place < len(self):
            raise KeyError(row)
        ends = self._ends[4 * place : 4 * place + 5].tolist()
        prompt, answer, teacher, response = (self._ids[start:end].tolist() for start, end in pairwise(ends))
        start, of_prompt, of_teacher = self._shared[3 * place : 3 * place + 3].tolist()
        prefix = self._prefixes[start : start + of_prompt].tolist()
        prompt, teacher = prefix + prompt, prefix[:of_teacher] + teacher
        stream = self._stream_names[self._streams[place]]
        return EncodedRow(row, prompt, answer, teacher, tuple(response), stream)

    def __iter__(self) -> Iterator[int]:
        return iter(range(self._first, self._first + len(self)))

    def __len__(self) -> int:
        return len(self._streams)


def row_in_epoch(table: Mapping[int, EncodedRow], row: int, epoch: int) -> EncodedRow:
    """Returns the tokenized example `row`, or the paraphrase of it that is scheduled for `epoch`.

    Sampling, teacher scoring and training thus all use the same phrasing.
    """
    return table[table.wording(row, epoch) if isinstance(table, EncodedRows) else row]


def load_teacher_template(teacher: TeacherConfig) -> str:
    """The text of `teacher.template`, with `{prompt}` and `{answer}` in it. Raises `ConfigError`."""
    return load_prompt(teacher.template, ("prompt", "answer"), "teacher.template")


def rows_digest(table: Mapping[int, EncodedRow]) -> str:
    """Returns a hash of all token ids that student and teacher read in `table`, in row order."""
    digest = hashlib.sha256()
    for row in table.values():
        for ids in (row.prompt, row.answer, row.teacher_prompt, *([row.response] if row.response else [])):
            digest.update(np.asarray([len(ids), *ids], np.int32).tobytes())
    return digest.hexdigest()[:16]


@dataclass
class PromptEncoder:
    """Tokenizes a training example into the student's prompt, the target answer and the teacher's prompt.

    Example:
        >>> from raft_ray import config, models
        >>> chat = models.load_chat(models.resolve(models.TINY), config.ModelConfig())
        >>> encoder = PromptEncoder(chat, context=512, max_new_tokens=64, teacher_template="{prompt} Hint: {answer}")
        >>> row = encoder.row(0, [{"role": "user", "content": "What is ice?"}], "Frozen water.")
        >>> ["Frozen water." in chat.text(ids) for ids in (row.prompt, row.answer, row.teacher_prompt)]
        [False, True, True]
    """

    chat: Chat
    context: int
    """Longest prompt + response in tokens."""
    max_new_tokens: int = 0
    """Longest response, for which a prompt must leave room; 0 where no teacher scores any."""
    teacher_template: str | None = None
    """Text with `{prompt}` and `{answer}`; none for a teacher that reads what the student reads."""
    on_long_reference: OnLongReference = OnLongReference.error
    teacher: Chat | None = None
    """The chat template of a separate teacher model with the same vocabulary, or None to use the student's."""
    reference_turns: int = 0
    """How many earlier turns show the reference, as far as they fit; 0 puts it into `teacher_template`."""

    def teacher_prompt(self, messages: Messages, reference: str | None) -> list[int]:
        """Tokenizes the teacher's prompt: the chat with the correct answer `reference` in its last user turn (Eq. 7).

        Without a teacher template, the chat is tokenized as it is. Raises `DataError`, naming the length, if the prompt
        leaves no room for `max_new_tokens`. With `shorten`, `reference` is instead cut from the end until it fits,
        while the question and the template stay whole.
        """
        chat = self.teacher or self.chat
        if self.teacher_template is None or reference is None:
            return chat.prompt(messages)
        room = self.context - self.max_new_tokens
        # Chat templates drop the thinking of earlier turns.
        answered = [{"role": "assistant", "content": without_thinking(reference) or reference}]
        if has_tools(messages):  # Some templates want a result after each call.
            answered += [{"role": RESULT, "content": ""} for _ in split_calls(reference)[1]]
            reference = without_call_ids(reference)
        answered += messages[last_question(messages) :]
        for turns in range(self.reference_turns, 0, -1):
            with suppress(DataError):  # The template may still take the chat as it is.
                ids = chat.prompt([*messages, *answered * turns])
                if len(ids) <= room:
                    return ids
        ids = self._with_reference(messages, reference)
        shortens = self.on_long_reference is OnLongReference.shorten
        tokens = chat.content(reference) if shortens and len(ids) > room else []
        keep = len(tokens)
        while len(ids) > room and keep > 0:
            # At least one token less each time: joins can make the text a token longer than counted.
            keep = max(0, keep - max(1, len(ids) - room))
            # A cut between the bytes of one character decodes to U+FFFD.
            ids = self._with_reference(messages, str(chat.tokenizer.decode(tokens[:keep])).rstrip("\ufffd"))
        if len(ids) > room:
            without = " without any reference" if shortens else ""
            fix = "raise model.context" if shortens else "set teacher.on_long_reference=shorten, or raise model.context"
            raise DataError(
                f"the teacher's prompt has {len(ids)} tokens{without} and leaves no room for "
                f"rollout.max_new_tokens={self.max_new_tokens} in a context of {self.context}; {fix}"
            )
        return ids

    def row(self, row: int, messages: Messages, target: str | None, context: str | None = None) -> EncodedRow:
        """Encodes a row's prompt and target, and the teacher's prompt if responses are scored.

        A teacher that would read the target reads the row's `context` instead, if there is one. A `target` of
        None leaves the row without a cross-entropy, and the teacher without an answer to read.

        Raises:
            DataError: if the row does not fit the context.
        """
        prompt, answer = self.chat.prompt(messages), [] if target is None else self.chat.turn(messages, target)
        longest = max(len(answer), self.max_new_tokens)
        if len(prompt) + longest > self.context:
            raise DataError(
                f"{len(prompt)} tokens of prompt and {longest} of response do not fit a context of "
                f"{self.context}; lower data.max_prompt, data.max_answer or rollout.max_new_tokens"
            )
        if not self.max_new_tokens:
            return EncodedRow(row, prompt, answer, [])
        if context is None or self.teacher_template is None:
            return EncodedRow(row, prompt, answer, self.teacher_prompt(messages, target))
        teacher_prompt = (self.teacher or self.chat).prompt(with_context(messages, context))
        if len(teacher_prompt) + longest > self.context:
            raise DataError(
                f"the teacher's prompt has {len(teacher_prompt)} tokens with the row's context, which leaves no room "
                f"for a response of {longest} in {self.context}; shorten the context, or raise model.context"
            )
        return EncodedRow(row, prompt, answer, teacher_prompt)

    def _with_reference(self, messages: Messages, reference: str) -> list[int]:
        assert self.teacher_template is not None
        return (self.teacher or self.chat).prompt(asking(self.teacher_template, messages, answer=reference))
