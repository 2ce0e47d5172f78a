"""Applies a tokenizer's chat template. All conversion between chats, token ids and text happens here.

    messages ── hide markers in contents ──> template ──> text ──> template's markers as tokens, contents as text
                                                          ids <──┘

A marker is a control token of the template, such as `<|im_end|>`. Message contents are always encoded as plain text, so
an answer that mentions a marker neither ends there nor opens a turn. The date that a template prints and its thinking
mode are fixed; the time of day is midnight.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import date as Date
from datetime import datetime, time
from functools import cached_property, lru_cache
from os.path import realpath
from typing import TYPE_CHECKING, Any

import jinja2

from raft_ray.data.chats.messages import Messages
from raft_ray.data.chats.tools import (
    CALL_OPENS,
    RESULT,
    has_tools,
    join_calls,
    read_calls,
    read_tools,
    split_calls,
    structured_chat,
    without_tools,
)
from raft_ray.errors import DataError, ModelError, first_line
from raft_ray.models.template_defaults import SWITCHES
from raft_ray.models.thinking import begins_with_thinking, open_block, without_thinking
from raft_ray.system.whitespace import begins_indented

if TYPE_CHECKING:
    from tokenizers import Tokenizer
    from transformers import PreTrainedTokenizerBase


_TAGS = ("<think>", "</think>")
_THOUGHT = re.compile(r"\s*(<think>)(?:.*?(</think>))?|(?:(?!<think>).)*?((?<=\n)</think>|</think>(?=\n))", re.DOTALL)
"""Matches the tags of an answer's leading thinking block, which the template may have opened. Later tags are text."""
_HIDDEN = 0xF0000
"""The code point offset that escapes a control token's text inside message content.

It moves the characters to a Unicode private-use plane, where no template or tokenizer recognises them.
"""
_SENTINEL = "\U0010fffd\U0010fffc\U0010fffd"
_QUESTION, _ANSWER = "Question?", "Answer."
_recent = lru_cache(maxsize=32)
"""A small cache, since the length check and each method's checks tokenize the same row repeatedly."""


class Chat:
    """Converts chats to token ids and back, using a tokenizer's chat template.

    Args:
        tokenizer: a tokenizer with a chat template.
        size: the model's vocabulary size, against which ids are checked. None disables the check.
        stops: the stop token ids of the model's generation config.
        thinking: whether the model thinks before it answers, if its template has such a switch.
        date: the date that templates print, as YYYY-MM-DD. Defaults to today.
        where: the prefix of error messages, which identifies the model.

    Raises:
        ModelError: if the template does not compile, rejects a question, drops messages, opens no assistant turn, opens
            a thinking block although `thinking` is off, cannot enable thinking although it is on, or writes a token
            outside the model's vocabulary.
    """

    def __init__(
        self,
        tokenizer: PreTrainedTokenizerBase,
        *,
        size: int | None = None,
        stops: Iterable[int] = (),
        thinking: bool = False,
        date: str | None = None,
        where: str = "the model",
    ) -> None:
        self.tokenizer = tokenizer
        self.thinking = thinking
        self._size = size
        self._midnight = datetime.combine(Date.fromisoformat(date) if date else Date.today(), time())
        try:
            self._template = str(tokenizer.get_chat_template())
        except ValueError as error:  # there is none, or several without a default
            fix = "name an instruction model, or add chat_template.jinja to a copy of the folder"
            raise ModelError(f"{where}: no default chat template; {fix}") from error
        self._markers = {
            id: token.content
            for id, token in tokenizer.added_tokens_decoder.items()
            if token.special or self._is_marker(token.content)
        }
        named = {*self._markers.values(), *(tag for tag in _TAGS if tag in self._template)}
        # Longest first, since one marker may be a prefix of another.
        texts = sorted(named, key=len, reverse=True)
        self._marker = re.compile("|".join(map(re.escape, texts)) or r"(?!)")
        self._hidden = re.compile("|".join(_shifted(text, _HIDDEN) for text in texts) or r"(?!)")
        self._opening = ("", "")
        self._read: set[tuple[str, ...]] = set()
        ends = [id for id in (self._probe_template(where), tokenizer.eos_token_id) if id is not None]
        if not ends:
            raise ModelError(f"{where}: neither tokenizer nor chat template has an end-of-turn token")
        self.end_id: int = ends[0]
        """The token that ends an assistant's turn."""
        self.stop_ids: list[int] = sorted({*stops, *ends})
        """The tokens on which generation stops: those of generation config, tokenizer and template together."""
        question = [{"role": "user", "content": _QUESTION}]
        try:
            self.prompt(question)
            lead, said, _ = self.text(self.turn(question, _ANSWER)).partition(_ANSWER)
        except DataError as error:  # This is the simplest possible row, so the model is at fault.
            raise ModelError(f"{where}: {error}") from error
        if said and lead.strip():
            raise ModelError(
                f"{where}: its chat template writes {lead!r} before an answer, which would count as a part of "
                "every answer; let it write that where add_generation_prompt is true"
            )

    def __repr__(self) -> str:
        """Returns the tokenizer's folder and the chat template settings as a string, which keys cached token ids."""
        files = realpath(self.tokenizer.name_or_path)
        return f"Chat{files, self._template, self._size, self.stop_ids, self.thinking, self._midnight}"

    def prompt(self, messages: Messages) -> list[int]:
        """Returns the prompt's token ids, up to and including the marker that opens the assistant's turn.

        Raises:
            DataError: if the chat cannot be encoded, or the template would drop a message.
        """
        if has_tools(messages) and not self._reads_tools:
            raise DataError(
                "the model's chat template has no tools; set model.path to a model with them, such as Qwen3"
            )
        self._check_read(tuple(each["role"] for each in without_tools(messages)))
        return self._encode(self._render(messages, generate=True))

    @cached_property
    def opening(self) -> list[int]:
        """The BOS token with which a plain text must begin, if the tokenizer or the chat template adds one.

        A token that opens every turn, which some tokenizers call their BOS, is none.
        """
        bos, ids = self.tokenizer.bos_token_id, self.prompt([{"role": "user", "content": _QUESTION}])
        return [bos] if self.tokenizer("").input_ids[:1] == [bos] or (ids[0] == bos and bos not in ids[1:]) else []

    def turn(self, messages: Messages, answer: str) -> list[int]:
        """Returns the token ids of `answer` as an assistant turn, up to and including the first stop token.

        They continue `prompt(messages)` without changing its ids, just as generation does. Raises `DataError`.
        """
        # If the template rewrites earlier turns (Mistral's drops the system message), render after a dummy question.
        tools = messages[:1] if has_tools(messages) else []
        for before in (messages, [*tools, {"role": "user", "content": _QUESTION}]):
            prompt = self._render(before, generate=True)
            full = self._render([*before, {"role": "assistant", "content": answer}], generate=False)
            if full.startswith(prompt):
                break
        if not self.thinking and self._thinks(answer):
            raise DataError(
                f"the answer begins with a block of thinking ({_TAGS[0]}), and model.thinking is off; set "
                "model.thinking=true, or remove the block"
            )
        marker = self._marker.match(answer.lstrip())
        if marker and marker.group() not in _TAGS and begins_with_thinking(answer):
            raise DataError(f"the answer begins with thinking in {marker.group()}, which is not trained on; remove it")
        opening, closing = self._opening
        hidden = self._hide("assistant", answer)
        if opening and closing in hidden:
            hidden = hidden.strip().removeprefix(opening).lstrip("\n")
        elif opening:
            hidden = f"\n{closing}\n\n{hidden}"
        # If that fails too, the turn is the answer followed by the end token.
        rewrites = bool(opening) or not full.startswith(prompt)
        if tools and split_calls(answer)[1]:  # Only the template knows how the model writes a call.
            if not full.startswith(prompt):
                raise DataError("the model's chat template writes no tool call after its prompt; use another model")
            rewrites = False
        # Templates that trim (Llama 3, Gemma) would take the indent of the first line of code, and leave the others'.
        if begins_indented(answer) and full.startswith(prompt + hidden.strip()):
            full = prompt + hidden.removesuffix(hidden.lstrip()) + full[len(prompt) :]
        ids = self._encode_behind(prompt, hidden if rewrites else full[len(prompt) :])
        stop = next((place for place, id in enumerate(ids) if id in self.stop_ids), None)
        return [*ids, self.end_id] if stop is None else ids[: stop + 1]

    @cached_property
    def user_turn(self) -> tuple[list[int], int]:
        """The token ids that open the first user turn, and the id that ends it. Used to make the model write prompts.

        Raises:
            ModelError: if no token ends a user turn, so that complete and truncated turns would look alike.
        """
        text = self._render([{"role": "user", "content": _QUESTION}], generate=False)
        opening, _, after = text.rpartition(_QUESTION)
        end = self._marker_in(after)
        if end is None:
            raise ModelError(
                "distill.rehearsal.prompts=self: the chat template ends a user's turn with no token of its own, so "
                "that the end of a prompt cannot be detected; name a file or data set with prompts"
            )
        # A space would be a part of the first word's token.
        return self._encode(opening.rstrip(" ")), end

    def user_text(self, ids: Sequence[int]) -> str:
        """Decodes a generated user turn, without its end token or other special tokens."""
        ids = list(ids[:-1] if ids and ids[-1] in (*self.stop_ids, self.user_turn[1]) else ids)
        return str(self.tokenizer.decode(ids, skip_special_tokens=True))

    def content(self, text: str) -> list[int]:
        """Tokenizes plain text without applying the chat template. Raises `DataError`."""
        return self._encode(self._hide("user", text))

    def text(self, ids: Sequence[int], *, guided: bool = False) -> str:
        """Decodes a generated answer, without its stop token, other special tokens or leading thinking.

        Args:
            guided: whether decoding was constrained by a schema. Such output has no thinking, even if the prompt opened
                a thinking block.
        """
        ids = list(ids[:-1] if ids and ids[-1] in self.stop_ids else ids)
        # Some models mark their thinking with special tokens.
        written = ("" if guided else self._opening[0]) + str(self.tokenizer.decode(ids))
        # What looks like thinking later on is a part of the answer.
        if not begins_with_thinking(written):
            return str(self.tokenizer.decode(ids, skip_special_tokens=True))
        answer = without_thinking(written)
        for special in set(ids) & set(self.tokenizer.all_special_ids):
            answer = answer.replace(self._markers.get(special, ""), "")
        return answer

    def flips_thinking(self, system: str) -> bool:
        """Returns whether the template reads a thinking switch in the system prompt `system`, such as `/think`.

        It then opens the assistant's turn in another way than after an ordinary system prompt. Raises `DataError`.
        """

        def opening(content: str) -> str:
            chat = [{"role": "system", "content": content}, {"role": "user", "content": _QUESTION}]
            return self._render(chat, generate=True).rpartition(_QUESTION)[2]

        return self._has_switch and opening(system) != opening(_ANSWER)

    def writes_as(self, other: Chat) -> bool:
        """Returns whether `other` has the same template, vocabulary and stop tokens, and so tokenizes identically."""
        ours, theirs = ((each._template, each.stop_ids, each.tokenizer.get_vocab()) for each in (self, other))
        return ours == theirs

    def summary(self) -> str:
        """Returns a one-line description of the stop tokens and the thinking mode."""
        stops = ", ".join(map(self._shown, self.stop_ids))
        known = self._has_switch or self._opening[0]
        mode = ("on" if self.thinking else "off") if known else "the template knows no such mode"
        day = f"; date: {self._midnight:%Y-%m-%d}" if "strftime_now" in self._template else ""
        return f"Generation stops on {stops}. Thinking: {mode}{day}."

    @property
    def thinks_in_tags(self) -> bool:
        """Whether the model's thinking stands in `<think>` tags, the only kind that can be trained."""
        return any(tag in self._template for tag in _TAGS)

    @property
    def _has_switch(self) -> bool:
        return any(re.search(pattern, self._template) for pattern in SWITCHES.values())

    # The methods below keep markers inside message contents from being encoded as control tokens.

    def _is_marker(self, text: str) -> bool:
        """Returns whether a non-special added token is a control token: the template uses it, or it looks like one.

        Other added tokens, such as runs of spaces and HTML tags, are ordinary vocabulary.
        """
        return not text.isspace() and (text in self._template or re.fullmatch(r"<[|｜].*[|｜]>", text) is not None)

    def _thinks(self, text: str) -> bool:
        """Returns whether `text` begins with `<think>...</think>` and the chat template knows these tags."""
        return _TAGS[1] in self._template and re.match(r"\s*<think>.*</think>", text, re.DOTALL) is not None

    def _hide(self, role: str, content: str) -> str:
        """Escapes the control tokens in `content` by shifting their characters into a Unicode private-use plane."""
        # Keep the thinking tags unescaped, so that the template can strip the thinking of earlier turns.
        block = _THOUGHT.match(content) if role == "assistant" and (self.thinking or self._thinks(content)) else None
        kept = {block.start(group) for group in (1, 2, 3)} if block else ()
        return self._marker.sub(lambda m: m.group() if m.start() in kept else _shifted(m.group(), _HIDDEN), content)

    def _hide_all(self, value: Any) -> Any:
        """Escapes the tokenizer's control tokens in every string of a nested JSON value, keys included.

        They are then tokenized as plain text, and cannot open or end a chat turn.
        """
        if isinstance(value, dict):
            return {self._hide_all(key): self._hide_all(each) for key, each in value.items()}
        if isinstance(value, list):
            return list(map(self._hide_all, value))
        return self._hide("user", value) if isinstance(value, str) else value

    def _hide_message(self, message: dict[str, Any]) -> dict[str, Any]:
        hidden = {name: self._hide_all(value) for name, value in message.items() if name not in ("role", "content")}
        content = self._hide(message["role"], message["content"])
        if "tool_calls" in hidden and CALL_OPENS in self._template and "tool_calls" not in self._template:
            # SmolLM3's template describes this notation, and expects to find it in the content.
            content = join_calls(content, [call["function"] for call in hidden.pop("tool_calls")])
        return {"role": message["role"], "content": content, **hidden}

    def _encode(self, hidden: str) -> list[int]:
        """Tokenizes rendered text, encoding escaped control tokens as plain text. Raises `DataError`."""
        ids = list(self._ids(hidden))
        if self._size is not None and max(ids, default=0) >= self._size:
            raise DataError(
                f"the tokenizer writes {self._shown(max(ids))}, and the model has {self._size} tokens; resize its "
                "embeddings (resize_token_embeddings), or use the tokenizer that it was trained with"
            )
        return ids

    def _encode_behind(self, prompt: str, hidden: str) -> list[int]:
        """Tokenizes text as the continuation of a rendered prompt, and returns only the continuation's ids.

        `hidden` is the continuation, with the control tokens in its content already escaped.

        Encoded alone, it would get a leading space from SentencePiece. It is still encoded alone if a token would span
        the boundary.
        """
        # Text before the last marker cannot affect how the text after it is tokenized.
        near = prompt[max((marker.start() for marker in self._marker.finditer(prompt)), default=0) :]
        before, both = self._encode(near), self._encode(near + hidden)
        return both[len(before) :] if both[: len(before)] == before else self._encode(hidden)

    @_recent
    def _ids(self, hidden: str) -> Sequence[int]:
        # The template writes every special token itself.
        marker = self._hidden.search(hidden)
        if marker is None:
            return list(self.tokenizer.encode(hidden, add_special_tokens=False))
        refusal = (
            f"the text names the marker {_shifted(marker.group(), -_HIDDEN)}, which this tokenizer cannot write as "
            "text; remove it"
        )
        if not self.tokenizer.is_fast:
            raise DataError(f"{refusal}, or give the model folder a fast tokenizer (tokenizer.json)")
        encoding = self.tokenizer(hidden, add_special_tokens=False, return_offsets_mapping=True)
        ids, text, last = [], "", 0
        for id, (start, end) in zip(encoding["input_ids"], encoding["offset_mapping"], strict=True):
            if id in self._markers:
                ids.append(id)
                text += hidden[last:start] + _SENTINEL
                last = end
        seen = self._hidden.sub(lambda match: _shifted(match.group(), -_HIDDEN), text + hidden[last:])
        written = self._textual.encode(seen, add_special_tokens=False).ids
        sentinel: Any = self._textual.token_to_id(_SENTINEL)
        if any(id in self._markers for id in written) or written.count(sentinel) != len(ids):
            raise DataError(refusal)
        markers = iter(ids)
        return [next(markers) if id == sentinel else id for id in written]

    @cached_property
    def _textual(self) -> Tokenizer:
        """A copy of the tokenizer that encodes control tokens as plain text, with a sentinel token for real ones."""
        from tokenizers import AddedToken, Tokenizer

        backend: Any = getattr(self.tokenizer, "backend_tokenizer")  # noqa: B009 - of fast tokenizers alone
        textual = Tokenizer.from_str(backend.to_str())
        textual.no_truncation()
        textual.no_padding()
        # `encode_special_tokens` only affects special tokens, so make all markers special.
        textual.add_special_tokens(list(self._markers.values()))
        textual.encode_special_tokens = True
        textual.add_tokens([AddedToken(_SENTINEL, normalized=False)])
        return textual

    # The methods below render and validate the template.

    def _render(self, messages: Messages, generate: bool) -> str:
        """Renders the chat, with control tokens in contents escaped. Raises `DataError` if the template rejects it."""
        return self._rendered(tuple((each["role"], each["content"]) for each in messages), generate)

    @_recent
    def _rendered(self, messages: tuple[tuple[str, str], ...], generate: bool) -> str:
        # Typed as `Any`: `apply_chat_template` has typed parameters, and passes other keywords on to the template.
        variables: dict[str, Any] = dict.fromkeys(SWITCHES, self.thinking)
        chat, tools = structured_chat([{"role": role, "content": content} for role, content in messages])
        hidden = list(map(self._hide_message, chat))
        try:
            text = self.tokenizer.apply_chat_template(
                hidden,
                tools=self._hide_all(tools),
                tokenize=False,
                add_generation_prompt=generate,
                strftime_now=self._midnight.strftime,
                **variables,
            )
        except (jinja2.TemplateError, TypeError, ValueError, LookupError, AttributeError) as error:
            roles = ", ".join(role for role, _ in messages)
            raise DataError(
                f"the model's chat template refuses a chat of {roles} ({first_line(error)}); change the row, or leave "
                "such rows out with data.on_bad_row=skip"
            ) from error
        assert isinstance(text, str)
        return text

    @cached_property
    def _reads_tools(self) -> bool:
        """Whether the chat template supports tool use: it renders a sample tool definition, call and result."""
        parameters = {"type": "object", "properties": {"key": {"type": "string", "description": "A key."}}}
        # Mistral's template takes ids of nine characters only.
        calls = read_calls({"name": "probe", "arguments": {"key": "Argument."}, "id": "probe0000"}, "")
        chat = [
            read_tools({"name": "probe", "description": "Definition.", "parameters": parameters}),
            {"role": "user", "content": _QUESTION},
            {"role": "assistant", "content": join_calls("", calls)},
            {"role": RESULT, "content": "Result."},
        ]
        try:
            text = self._render(chat, generate=True)
        except DataError:
            return False
        return all(part in text for part in ("Definition.", "Argument.", "Result."))

    def _check_read(self, roles: tuple[str, ...]) -> None:
        """Raises `DataError` if the template drops a message from a chat with this sequence of roles.

        Some templates ignore roles other than system, user and assistant, or a system message that is not first.
        """
        if roles in self._read:
            return
        chat = [{"role": role, "content": f"Message {number}."} for number, role in enumerate(roles, start=1)]
        text = self._render(chat, generate=True)
        for number, message in enumerate(chat, start=1):
            if message["content"] not in text:
                known = message["role"] in ("system", "user", "assistant")
                raise DataError(
                    f"message {number} has role '{message['role']}', which the model's chat template leaves out"
                    f"{' there; write it into a message of the user' if known else '; call it system'}"
                )
        self._read.add(roles)

    def _probe_template(self, where: str) -> int | None:
        """Validates the template on a sample chat, and returns the id of its end-of-turn token, if it has one.

        Raises:
            ModelError: if the template is unusable.
        """
        question = [{"role": "user", "content": _QUESTION}]
        try:
            plain, prompt = (self._render(question, generate) for generate in (False, True))
            full = self._render([*question, {"role": "assistant", "content": _ANSWER}], generate=False)
        except DataError as error:
            cause = error.__cause__
            line = f" in line {cause.lineno}" if isinstance(cause, jinja2.TemplateSyntaxError) else ""
            what = "cannot be read" if line else "refuses a question and its answer"
            raise ModelError(
                f"{where}: its chat template {what} ({first_line(cause or error)}{line}); repair chat_template.jinja"
            ) from error
        if _QUESTION not in prompt or _QUESTION not in full or _ANSWER not in full:
            raise ModelError(
                f"{where}: its chat template leaves out what a user or the assistant says; repair chat_template.jinja"
            )
        before, _, after = full.rpartition(_ANSWER)
        if plain == prompt and before.startswith(prompt) and before[len(prompt) :].strip():
            raise ModelError(
                f"{where}: its chat template ignores add_generation_prompt, so that nothing opens the assistant's "
                f"turn; let it write {before[len(prompt) :]!r} where add_generation_prompt is true"
            )
        if block := open_block(prompt.rpartition(_QUESTION)[2]):
            if not self.thinking:
                raise ModelError(
                    f"{where}: its chat template opens a block of thinking ({block[0]}) before every answer, which "
                    "model.thinking=false cannot close; set model.thinking=true, or let the template write "
                    f"{block[0] + chr(10) * 2 + block[1]!r} there"
                )
            self._opening = block
        elif self.thinking and not self._has_switch:
            raise ModelError(f"{where}: its chat template cannot be told to think; leave out model.thinking")
        return self._marker_in(after)

    def _marker_in(self, after: str) -> int | None:
        """Returns the id of the control token that `after` starts with (ignoring whitespace), or None."""
        for id in self.tokenizer.encode(after, add_special_tokens=False):
            if id in self._markers:
                return id
            if str(self.tokenizer.decode([id])).strip():
                break
        return None

    def _shown(self, id: int) -> str:
        return f"{self.tokenizer.convert_ids_to_tokens(id)} ({id})"


def _shifted(text: str, by: int) -> str:
    return "".join(chr(ord(character) + by) for character in text)
