"""Varies the questions about passages without a model, which would take as long again as writing them.

A student that sees each question in one wording answers only that wording. It also learns to rely on the title before
a question, which users do not type. So later epochs move or drop the title, and leave words out.
"""

import random

from raft_ray.matching.negation import ENGLISH_NEGATION, OTHER_NEGATION
from raft_ray.storage.hashing import text_seed

DROPPED_SHARE = 0.15
"""The probability with which a word is left out."""
BARE_SHARE = 0.4
"""The share of the wordings of a titled question that have no title."""


def loose_wordings(question: str, context: str, count: int, *, english: bool) -> list[str]:
    """Returns `count` reproducible variants of a question, which need not differ.

    Args:
        context: the question's passage, whose first line begins with the document's title.
    """
    title = context.partition("\n")[0].partition(" > ")[0]
    bare = question.removeprefix(f"{title}: ")
    draw = random.Random(text_seed(question))
    wordings = [_without_some_words(bare, draw) for _ in range(count)]
    if bare == question:
        return wordings
    return [text if draw.random() < BARE_SHARE else _with_title(text, title, draw, english) for text in wordings]


def _without_some_words(question: str, draw: random.Random) -> str:
    """Leaves words out at random, but never the first, the last, a number or a negation."""
    words = question.split(" ")
    return " ".join(
        word
        for place, word in enumerate(words)
        if place in (0, len(words) - 1) or _decides(word) or draw.random() >= DROPPED_SHARE
    )


def _decides(word: str) -> bool:
    return any(map(str.isdigit, word)) or bool(ENGLISH_NEGATION.search(word) or OTHER_NEGATION.search(word))


def _with_title(question: str, title: str, draw: random.Random, english: bool) -> str:
    words = title.split()
    # Users often shorten a title, but its first word alone may be an article.
    short = " ".join(words[: draw.randint(min(2, len(words)), len(words))])
    forms = [f"{title}: {question}", f"{question} ({short})"]
    if english:
        forms += [f"In {short}, {question[:1].lower()}{question[1:]}", f"{question.rstrip('?')} in {short}?"]
    return draw.choice(forms)
