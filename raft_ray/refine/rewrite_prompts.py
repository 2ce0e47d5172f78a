"""Builds the chat that asks for a row's rewrite: from one prompt file, or with examples for the answer's kind."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from itertools import takewhile
from typing import Any

import yaml

from raft_ray.config.settings import configs_dir
from raft_ray.data.answer_kinds import answer_kind
from raft_ray.data.chats.messages import Messages
from raft_ray.data.chats.tools import without_tools
from raft_ray.models.templates import asking, fill

EXAMPLES = "examples"
"""The key of the examples' file among the prompts of `raft_ray.refine.roles.load_templates`."""


@cache
def load_examples() -> str:
    """Returns the text of `rewrite_examples.yaml`: the prompt templates and few-shot examples for rewriting."""
    return (configs_dir() / "prompts" / "rewrite_examples.yaml").read_text(encoding="utf-8")


def rewrite_chat(prompts: Mapping[str, str], messages: Messages, answer: str) -> tuple[Messages, str]:
    """Builds the chat that asks a model to reword `answer`, and returns it with its last turn's unfilled template.

    Args:
        prompts: the texts of stage 1's prompt files. Without examples for the answer's kind, `rewrite` is used.
        messages: the row's chat. The examples go between its system prompt and its first turn.
        answer: the gold answer.
    """
    messages = without_tools(messages)
    kind = _parse(prompts[EXAMPLES]).get(answer_kind(answer)) if EXAMPLES in prompts else None
    if kind is None:
        return asking(prompts["rewrite"], messages, answer=answer), prompts["rewrite"]
    return asking(kind["template"], _with_examples(kind, messages), answer=answer), kind["template"]


def rewording_chat(question: str) -> Messages:
    """Returns the chat that asks for `question` in other words."""
    kind = _parse(load_examples())["questions"]
    return asking(kind["template"], _with_examples(kind, [{"role": "user", "content": question}]))


def _with_examples(kind: dict[str, Any], messages: Messages) -> Messages:
    chat = list(takewhile(lambda message: message["role"] != "user", messages))
    own_turns = messages[len(chat) :]
    for example in kind["examples"]:
        chat.append({"role": "user", "content": fill(kind["template"], **example)})
        chat.append({"role": "assistant", "content": example["rewrite"]})
    return chat + own_turns


@cache
def _parse(text: str) -> dict[str, Any]:
    return dict(yaml.safe_load(text))
