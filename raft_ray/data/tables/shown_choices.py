"""Lists the choices of a multiple-choice row below its question, so that the model can choose among them."""

import re
from string import ascii_uppercase
from typing import Any

from raft_ray.config import ColumnsConfig
from raft_ray.data.chats.messages import Messages, checked
from raft_ray.data.chats.tools import last_question
from raft_ray.data.tables.answer_values import scalar_text
from raft_ray.data.tables.record import offered_choices


def show_choices(example: dict[str, Any], record: dict[str, Any], columns: ColumnsConfig) -> bool:
    """Appends a record's choices to the question of its example in place, and returns whether they were missing."""
    labels, choices = offered_choices(record, columns)
    if choices and isinstance(columns.choices, list) and columns.answer in columns.choices:
        # The right choice has a column of its own, so its position would give it away.
        choices = sorted(filter(None, choices), key=str)
        example["choices"] = example["choices"] and sorted(example["choices"])
    chat = example["messages"]
    lines = choice_lines(labels, choices, chat, example["answer"]) if choices else []
    chat[last_question(chat)]["content"] += "".join(f"\n{line}" for line in lines)
    return bool(lines)


def choice_lines(labels: list[str], choices: Any, chat: Messages, answer: str) -> list[str]:
    """Returns the lines to append to a question, which are none if the row has no choices or `chat` shows them all.

    Args:
        labels: the labels that the row gives its choices. Without them, the choices are lettered from A on.
        choices: a list of texts, in which None keeps the place of a missing one, or one text that lists them all.

    Example:
        >>> choice_lines([], ["oak", "iron"], [{"role": "user", "content": "Which is a metal?"}], "iron")
        ['A. oak', 'B. iron']
    """
    prompt = "\n".join(message["content"] for message in chat if message["role"] != "assistant")
    if isinstance(choices, str):
        is_missing = answer in choices and answer != choices and choices not in prompt
        return [checked(choices, "choices")] if is_missing else []
    if not isinstance(choices, list):
        return []
    if any(len(label) > 1 for label in labels) and answer not in choices:
        return []  # An object called `options` may hold settings.
    texts = {at: text for at, text in enumerate(map(scalar_text, choices)) if isinstance(text, str) and text.strip()}
    if len(texts) < 2 or all(_is_shown(text, prompt) for text in texts.values()):
        return []
    if len(choices) > len(ascii_uppercase):
        return [f"- {checked(text, 'a choice')}" for text in texts.values()]
    if len(labels) != len(choices) or not all(len(label) == 1 and label.isupper() for label in labels):
        labels = list(ascii_uppercase)
    has_labels = all(re.match(rf"(?i)\(?{labels[at]} ?[.):]", text) for at, text in texts.items())
    return [checked(text if has_labels else f"{labels[at]}. {text}", "a choice") for at, text in texts.items()]


def _is_shown(choice: str, prompt: str) -> bool:
    """Returns whether the prompt has the choice, without its label and full stop, outside any longer word."""
    bare = re.sub(r"^\(?[A-Za-z][.):]\s*(?=\S)|(?<=\w)\.$", "", choice.strip())
    return bare in prompt and bool(re.search(rf"(?<!\w){re.escape(bare)}(?!\w)", prompt, re.ASCII))
