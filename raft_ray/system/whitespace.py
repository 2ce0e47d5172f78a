"""Tells blank texts from visible ones, and indentation that matters from space that can be trimmed."""

import re

import regex

UNSEEN = r"\p{Cf}\p{Default_Ignorable_Code_Point}"


_SEEN = regex.compile(rf"[^\s\p{{Z}}\p{{Cc}}\p{{Cs}}{UNSEEN}\u2800]")


def visible(text: str) -> bool:
    """Whether there is anything to see in `text`: more than spaces, control and zero-width characters."""
    return _SEEN.search(text) is not None


def begins_indented(text: str) -> bool:
    """Returns whether `text` begins with two indented lines, so that trimming it would misalign its code."""
    return re.match(r"( {2}|\t).*\n[ \t]+\S", text) is not None
