"""Finds the rows of a table that give different answers to the same prompt."""

from array import array
from collections.abc import Callable

import numpy as np

from raft_ray.data.rows import BadRow, Row

_SHOWN_PAIRS = 3


class Contradictions:
    """Compares the rows of a table by two hashes each. Case, spacing and closing punctuation are ignored."""

    def __init__(self) -> None:
        self._prompts = array("q")
        self._answers = array("q")

    def add(self, row: Row | BadRow) -> Row | BadRow:
        """Records the table's next row unless it is a bad one, and returns it."""
        if isinstance(row, Row):
            self._prompts.append(hash(tuple(comparable(message["content"]) for message in row.messages)))
            self._answers.append(hash(comparable(row.answer)))
        return row

    def describe(self, row_at: Callable[[int], Row]) -> str | None:
        """Returns a notice that names the first contradicting rows, or None if there are none."""
        order = np.argsort(self._prompts, kind="stable")
        prompts = np.asarray(self._prompts)[order]
        answers = np.asarray(self._answers)[order]
        differing = np.flatnonzero((prompts[1:] == prompts[:-1]) & (answers[1:] != answers[:-1]))
        once_per_prompt = differing[np.unique(prompts[differing], return_index=True)[1]]
        pairs = sorted((int(order[at]), int(order[at + 1])) for at in once_per_prompt)
        if not pairs:
            return None
        places = "; ".join(f"{row_at(one).where} and {row_at(other).where}" for one, other in pairs[:_SHOWN_PAIRS])
        more = "; ..." if len(pairs) > _SHOWN_PAIRS else ""
        subject = "1 question has" if len(pairs) == 1 else f"{len(pairs):,} questions have"
        return f"{subject} different answers in different rows ({places}{more}); unless both are right, remove one"


def comparable(text: str) -> str:
    """Returns `text` without its case, spacing and closing punctuation."""
    return " ".join(text.casefold().split()).rstrip(".?! ")
