"""The one writer of messages: a model writes what people type, several messages in one reply.

    row ──> write_messages("faq" or "fact") ──> MessageCheck ──> rewordings.jsonl, pool.jsonl
    a few rows' questions ──> write_messages("free") ──> pool.jsonl
    row ──> write_messages("test") ──> test_wordings.jsonl
    a part of a passage ──> MessageWriter.write("passage") ──> document_rows.jsonl

`message_prompts.yaml` has the prompts, and `distill.reworder` names the model.
"""

import math
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import batched
from pathlib import Path
from typing import Any, Protocol

import yaml

from raft_ray.config.refine import SELF
from raft_ray.data import Row
from raft_ray.data.answer_kinds import KIND_SAMPLE
from raft_ray.data.chats.messages import Messages, checked
from raft_ray.data.own_domain import has_own_domain
from raft_ray.data.table_language import language_sample, table_language
from raft_ray.data.taught_rows import as_rows
from raft_ray.distill.encoding import target_answer
from raft_ray.generation.requests import Completion, Request
from raft_ray.matching.languages import language_name, token_factor
from raft_ray.matching.mixed_language import mixed_in_words
from raft_ray.matching.normalise import count_words
from raft_ray.models.templates import fill
from raft_ray.storage.hashing import text_hash
from raft_ray.storage.json_files import Unusable
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.message_check import MessageCheck
from raft_ray.synthesis.subjects import MAX_WORDS, can_reword

TEMPERATURE = 0.9
TOP_P = 0.9
"""The unlikeliest tokens of a small model garble about one message in six."""
REPLY_TOKENS = 80
"""The token limit of a reply in English."""
MESSAGES_PER_REPLY = 6
ANSWER_CHARACTERS = 300
"""The writer reads this much of an answer. Messages about its later details would not lead back to the row."""
_PROMPT_LANGUAGES = ("en", "fr", "it", "es", "de")
"""The languages of the prompts' examples, from which a small model borrows words."""
_DECORATION = re.compile(r"^\s*(?:\d+[.)]\s|[-*•]\s|(?:Q|\**Question)\s?\d*:)|[\"*“”]")
_NO_MESSAGE = re.compile(r"^A:|:$|chat messages?\b")


class SampleReplies(Protocol):
    """Has the writing model answer requests. `limit` does not count the tokens in which a model thinks."""

    def __call__(
        self, requests: Sequence[Request], /, *, temperature: float, top_p: float, limit: int
    ) -> list[Completion]: ...


@dataclass(frozen=True)
class MessageWriter:
    """Writes messages in one language.

    Args:
        language: the name of that language, or None for English.
        known_text: a short text in it. A message may have its words and its entry's, whatever their language.
    """

    sample: SampleReplies
    language: str | None
    known_text: str
    _samples: Counter[str] = field(default_factory=Counter)

    def write(self, prompt: str, entries: Sequence[Mapping[str, str]], replies: int = 1) -> list[list[str]]:
        """Returns the distinct messages that the model gives for each entry. An entry that recurs gets new ones.

        Args:
            prompt: a key of `message_prompts.yaml`.
            entries: the values of that prompt's placeholders.
            replies: how many replies are sampled for each entry.
        """
        requests = [self._request(prompt, entry) for entry in entries for _ in range(replies)]
        limit = REPLY_TOKENS * (max(2, token_factor(self.known_text)) if self.language else 1)
        completions = self.sample(requests, temperature=TEMPERATURE, top_p=TOP_P, limit=limit)
        written = []
        for entry, own in zip(entries, batched(completions, replies, strict=True), strict=True):
            messages = dict.fromkeys(text for each in own for text in messages_in(each))
            written.append([text for text in messages if not self._mixes_languages(text, entry)])
        return written

    def _request(self, prompt: str, entry: Mapping[str, str]) -> Request:
        """Numbers the requests of equal entries, since a request's seed follows from its chat and its number."""
        chat = _chat(prompt, entry, self.language)
        key = text_hash(chat[-1]["content"])
        self._samples[key] += 1
        return Request(chat, self._samples[key] - 1)

    def _mixes_languages(self, text: str, entry: Mapping[str, str]) -> bool:
        known = self.known_text, *entry.values()
        return bool(self.language and mixed_in_words(text, *known, languages=_PROMPT_LANGUAGES))


def is_faq(synthesis: Synthesis) -> bool:
    """Returns whether the table, with the rows of earlier runs, has a domain of its own."""
    if synthesis.config.distill.refusal is not None:
        return True
    rows = [*synthesis.rows.sample(KIND_SAMPLE), *as_rows(synthesis.earlier_rows[:KIND_SAMPLE])]
    return has_own_domain(rows, table_language(rows, synthesis.config.data.language))


def askable_rows(synthesis: Synthesis) -> list[Row]:
    """Returns the table's rows for which messages are written."""
    return list(filter(can_reword, synthesis.rows))


def message_check(synthesis: Synthesis) -> MessageCheck:
    """Returns the check against the table's rows, whose places are their indices, and then the earlier runs' rows."""
    return MessageCheck(synthesis.config, list(synthesis.taught_rows()), is_faq=synthesis.once(is_faq))


def row_messages(synthesis: Synthesis) -> list[tuple[int, str]]:
    """Returns about `distill.rewordings` unchecked messages for each row, each with the row's index."""
    return messages_for(synthesis, askable_rows(synthesis))


def messages_for(synthesis: Synthesis, rows: Sequence[Row]) -> list[tuple[int, str]]:
    """Returns what `row_messages` does, for some of the table's rows."""
    config = synthesis.config
    entries = [
        {"question": row.prompt.strip(), "answer": target_answer(row, config.target)[:ANSWER_CHARACTERS]}
        for row in rows
    ]
    prompt = "faq" if synthesis.once(is_faq) else "fact"
    replies = math.ceil(config.distill.rewordings / MESSAGES_PER_REPLY)
    written = write_messages(synthesis, prompt, entries, replies, phase="messages") if replies else [[] for _ in rows]
    return [(row.index, text) for row, texts in zip(rows, written, strict=True) for text in texts]


def write_messages(
    synthesis: Synthesis, prompt: str, entries: Sequence[Mapping[str, str]], replies: int = 1, *, phase: str
) -> list[list[str]]:
    """Returns what `MessageWriter.write` does, by `distill.reworder` and in the table's language.

    Args:
        phase: the name of the progress bar.
    """
    config = synthesis.config
    extra = config.rollout.max_new_tokens if config.model.thinking else 0
    if config.distill.reworder != SELF:  # Another model may think, or need more tokens for the same words.
        extra = config.refine.max_new_tokens

    def sample(requests: Sequence[Request], *, temperature: float, top_p: float, limit: int) -> list[Completion]:
        model = config.distill.reworder
        return synthesis.ask(requests, phase, temperature=temperature, top_p=top_p, limit=limit + extra, model=model)

    language = language_name(table_language(synthesis.rows, config.data.language))
    return MessageWriter(sample, language, language_sample(synthesis.rows)).write(prompt, entries, replies)


def messages_in(reply: Completion) -> list[str]:
    """Returns the lines of a reply without list marks and quotes. A line that the token limit has cut is left out.

    Example:
        >>> messages_in(Completion('Here are some:\\n1. "late fee?"\\n- what do i owe\\nhow mu', truncated=True))
        ['late fee?', 'what do i owe']
    """
    lines = reply.text.splitlines()
    texts = (_DECORATION.sub("", line).strip() for line in (lines[:-1] if reply.truncated else lines))
    return [text for text in texts if _is_message(text)]


def _is_message(text: str) -> bool:
    try:
        checked(text, "")
    except Unusable:
        return False
    return any(map(str.isalpha, text)) and count_words(text) <= MAX_WORDS and not _NO_MESSAGE.search(text)


def _chat(prompt: str, entry: Mapping[str, str], language: str | None) -> Messages:
    kind = (_prompts()["foreign"] if language else _prompts())[prompt]
    chat = []
    for example in kind["examples"]:
        chat.append({"role": "user", "content": fill(kind["template"], **example)})
        chat.append({"role": "assistant", "content": example["reply"]})
    return [*chat, {"role": "user", "content": fill(kind["template"], language=language or "", **entry)}]


@cache
def _prompts() -> dict[str, Any]:
    return dict(yaml.safe_load(Path(__file__).with_name("message_prompts.yaml").read_text(encoding="utf-8")))
