"""Builds chats in which examples show a model how to reword a text."""

from __future__ import annotations

from functools import cache
from itertools import takewhile
from typing import Any

import yaml

from raft_ray.config.settings import configs_dir
from raft_ray.data.chats.messages import Messages
from raft_ray.models.templates import asking, fill


@cache
def load_examples() -> str:
    """Returns the text of `rewrite_examples.yaml`: the prompt templates and few-shot examples for rewriting."""
    return (configs_dir() / "prompts" / "rewrite_examples.yaml").read_text(encoding="utf-8")


def rewording_chat(question: str, language: str | None = None) -> Messages:
    """Returns the chat that asks for `question` in other words, in the named `language` if that is not English."""
    kind = parse_examples(load_examples())["foreign_questions" if language else "questions"]
    chat = with_examples(kind, [{"role": "user", "content": question}])
    return asking(kind["template"], chat, language=language or "")


def with_examples(kind: dict[str, Any], messages: Messages) -> Messages:
    """Returns the chat with the examples of `kind` between its system prompt and its first turn."""
    chat = list(takewhile(lambda message: message["role"] != "user", messages))
    own_turns = messages[len(chat) :]
    for example in kind["examples"]:
        chat.append({"role": "user", "content": fill(kind["template"], **example)})
        chat.append({"role": "assistant", "content": example["rewrite"]})
    return chat + own_turns


@cache
def parse_examples(text: str) -> dict[str, Any]:
    """Returns the template and the examples of each kind of text."""
    return dict(yaml.safe_load(text))
