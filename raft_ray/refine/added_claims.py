"""Tells a candidate's added claims from its courtesies, for `raft_ray.refine.meaning`."""

import re

ADDED_CLAIM = "added_claim"

_COURTESY = re.compile(
    r"(?i)(?:sure|certainly|of course|absolutely|no problem|hello|hi(?: there)?|good luck"
    r"|(?:that(?: is|'s) a )?(?:good|great) question|(?:I )?hope (?:this|that) helps|(?:I(?: am|'m) )?happy to help"
    r"|thank(?:s| you)(?: for (?:asking|your question))?"
    r"|(?:please )?let (?:me|us) know if you (?:have|need)[\w ]{0,40})(?:[.!,] *|$)"
    r"|(?:here|follow these)\b[\w' ]{0,60}:$"
)


def without_courtesy(sentence: str) -> str:
    """Returns `sentence` without an opening courtesy such as "Sure!", which claims nothing."""
    courtesy = _COURTESY.match(sentence)
    return sentence[courtesy.end() :] if courtesy else sentence
