"""Tells a table with a domain of its own, such as a shop's FAQ, from a table of public facts.

Only the table's owner knows the answers within its domain, so whatever the original model says there is a guess. Beside
public facts, the model knows other facts of the same kind, and must keep them.
"""

import re
from collections import Counter
from collections.abc import Sequence
from statistics import fmean

from raft_ray.data.answer_kinds import AnswerKind, table_kind
from raft_ray.data.rows import Row
from raft_ray.data.taught_rows import shared_system_prompt
from raft_ray.matching.languages import ENGLISH
from raft_ray.matching.normalise import token_keys

PERSONAL_SHARE = 0.25
"""The share of personal questions, such as "Can I pay by card?", from which a table is an FAQ."""
TEMPLATED_SHARE = 0.5
_PERSONAL = re.compile(r"\b(?:[Ww]e|[Oo]ur|[Mm]y|[Yy]our?)\b|(?<!War )\bI [a-z]|\bi\b")
_REQUEST = re.compile(r"(?i)^\W*(?:(?:can|could|would) you (?:please )?(?:tell|name|give|explain|list)|do you know)\b")


def has_own_domain(rows: Sequence[Row], language: str) -> bool:
    """Returns whether a sample of a table's rows is about its owner's product or service.

    The signs are questions about the asker or the owner, and a system prompt above freely worded questions. Outside
    English, freely worded questions with answers in prose are enough.
    """
    if not rows:
        return False
    if fmean(bool(_PERSONAL.search(_REQUEST.sub("", row.prompt))) for row in rows) >= PERSONAL_SHARE:
        return True
    if _are_templated(rows):
        return False
    if shared_system_prompt(rows):
        return True
    return language != ENGLISH and table_kind([row.answer for row in rows]) is AnswerKind.prose


def _are_templated(rows: Sequence[Row]) -> bool:
    """Returns whether most questions ask the same as two others, about another subject."""
    questions = [token_keys(row.prompt) for row in rows]
    uses = Counter(word for question in questions for word in set(question))
    forms = Counter(tuple(word for word in question if uses[word] > 2) for question in questions)
    return sum(count for form, count in forms.items() if count > 2 and len(form) > 2) >= TEMPLATED_SHARE * len(rows)
