"""Builds the chat that asks for a row's rewrite: from one prompt file, or with examples for the answer's kind."""

from collections.abc import Mapping

from raft_ray.data.answer_kinds import answer_kind
from raft_ray.data.chats.messages import Messages
from raft_ray.data.chats.tools import without_tools
from raft_ray.generation.few_shot import parse_examples, with_examples
from raft_ray.models.templates import asking

EXAMPLES = "examples"
"""The key of the examples' file among the prompts of `raft_ray.refine.roles.load_templates`."""


def rewrite_chat(prompts: Mapping[str, str], messages: Messages, answer: str) -> tuple[Messages, str]:
    """Builds the chat that asks a model to reword `answer`, and returns it with its last turn's unfilled template.

    Args:
        prompts: the texts of stage 1's prompt files. Without examples for the answer's kind, `rewrite` is used.
        messages: the row's chat. The examples go between its system prompt and its first turn.
        answer: the gold answer.
    """
    messages = without_tools(messages)
    kind = parse_examples(prompts[EXAMPLES]).get(answer_kind(answer)) if EXAMPLES in prompts else None
    if kind is None:
        return asking(prompts["rewrite"], messages, answer=answer), prompts["rewrite"]
    return asking(kind["template"], with_examples(kind, messages), answer=answer), kind["template"]
