"""Removes from a record's texts what their author did not mean to teach."""

import re
import unicodedata

from raft_ray.system.whitespace import begins_indented

_EMPTY_THINKING = re.compile(r"\A\s*<think>\s*</think>\s*(?=\S)")


def tidy_cell(text: str) -> str:
    """Returns a table's cell in Unicode's composed form (NFC), without the white space around it.

    Example:
        >>> tidy_cell(" Cafe\\u0301 ") == "Caf\\u00e9"
        True
    """
    text = unicodedata.normalize("NFC", text).lstrip("\r\n").rstrip()
    return text if begins_indented(text) else text.lstrip()


def without_empty_thinking(answer: str) -> str:
    """Removes a leading `<think></think>`, which a model writes when its thinking is turned off."""
    return _EMPTY_THINKING.sub("", answer)
