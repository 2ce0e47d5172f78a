"""Builds chats in which examples show a model how to reword a text."""

from functools import cache
from itertools import takewhile
from typing import Any

import yaml

from raft_ray.config.settings import configs_dir
from raft_ray.data.chats.messages import Messages
from raft_ray.models.templates import fill


@cache
def load_examples() -> str:
    """Returns the text of `rewrite_examples.yaml`: the prompt templates and few-shot examples for rewriting."""
    return (configs_dir() / "prompts" / "rewrite_examples.yaml").read_text(encoding="utf-8")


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
