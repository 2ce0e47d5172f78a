"""Prompt files: text with literal fields such as `{prompt}` and `{answer}`.

Fields are replaced literally, in one pass: what a user's row contains (braces, other field names) is never read as a
template.
"""

import re
from collections.abc import Sequence
from os.path import isfile

from raft_ray.config.settings import configs_dir
from raft_ray.data.chats.messages import Messages
from raft_ray.data.chats.tools import last_question
from raft_ray.errors import ConfigError
from raft_ray.storage.files import home


def load_prompt(name_or_path: str, fields: tuple[str, ...], key: str) -> str:
    """Reads a prompt file and returns its text without trailing line breaks.

    Args:
        name_or_path: a name under `configs/prompts/` (without `.txt`), or a file path.
        fields: the names that must appear in the text as `{name}`.
        key: the config key that names the file, for error messages.

    Raises:
        ConfigError: if the file is missing or unreadable, or lacks one of `fields`.
    """
    path, elsewhere = home(name_or_path), ""
    if not ("/" in name_or_path or "\\" in name_or_path or path.suffix):
        folder = configs_dir() / "prompts"
        path = folder / f"{name_or_path}.txt"
        there = ", ".join(sorted(file.stem for file in folder.glob("*.txt"))) or "none"
        elsewhere = f" in {folder}; there: {there}; or give a path"
    if not isfile(path):
        if "\n" in name_or_path or any(f"{{{name}}}" in name_or_path for name in fields):
            raise ConfigError(f"{key}: takes a file, not the prompt itself; write it into one, and name that")
        raise ConfigError(f"{key}={name_or_path}: no such prompt file{elsewhere}")
    try:
        text = path.read_text(encoding="utf-8-sig").rstrip("\n")
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"{key}={name_or_path}: the prompt file {path} cannot be read ({error})") from error
    missing = [f"{{{name}}}" for name in fields if f"{{{name}}}" not in text]
    if missing:
        raise ConfigError(
            f"{key}={name_or_path}: the prompt file {path} lacks {' and '.join(missing)}; write it where it belongs"
        )
    return text


def fill(template: str, **values: str) -> str:
    """`template` with every `{name}` of `values` replaced by its value; all other text stays as it is.

    Example:
        >>> fill("{prompt} Hint: {answer}", prompt="What is {answer}?", answer="42")
        'What is {answer}? Hint: 42'
    """
    pattern = re.compile("{(" + "|".join(map(re.escape, values)) + ")}")
    return pattern.sub(lambda match: values[match.group(1)], template)


def asking(template: str, messages: Sequence[dict[str, str]], **answers: str) -> Messages:
    """Returns a copy of a chat in which the last user message is wrapped in a prompt template.

    `{prompt}` in `template` is filled with that message's text, and the other fields with the keyword arguments.
    """
    chat, at = list(messages), last_question(messages)
    chat[at] = {"role": chat[at]["role"], "content": fill(template, prompt=chat[at]["content"], **answers)}
    return chat


def with_context(messages: Sequence[dict[str, str]], context: str) -> Messages:
    """Returns a copy of a chat whose system prompt ends with `context`, as something that the model knows."""
    text = f"You know the following. Answer from it in complete sentences, and never mention a source.\n\n{context}"
    chat = list(messages)
    at = next(index for index, message in enumerate(chat) if message["role"] in ("system", "developer", "user"))
    if chat[at]["role"] == "user":
        chat.insert(at, {"role": "system", "content": text})
    else:
        chat[at] = chat[at] | {"content": f"{chat[at]['content']}\n\n{text}"}
    return chat


def literals(template: str, fields: tuple[str, ...]) -> list[str]:
    """Returns the template's fixed text, split at fields and line breaks into stripped, non-empty pieces."""
    pieces = re.split("{(?:" + "|".join(map(re.escape, fields)) + ")}|\n", template)
    return [piece.strip() for piece in pieces if piece.strip()]
