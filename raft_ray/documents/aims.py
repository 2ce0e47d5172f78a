"""Chooses the parts of a passage at which questions are aimed, so that every name, number and sentence is asked for."""

import math
import random
from collections.abc import Iterator, Sequence
from itertools import chain, count, islice
from typing import NamedTuple

from raft_ray.documents.blocks import COLONS
from raft_ray.documents.excerpts import DocumentAnswer
from raft_ray.documents.passages import DocumentPassage
from raft_ray.matching.key_facts import content_words, invented_facts
from raft_ray.matching.normalise import count_words
from raft_ray.matching.segmentation import word_spans
from raft_ray.matching.sentences import split_sentences

MIN_QUESTIONS = 4
COUNTED_WORDS = 100
"""A longer answer gets no more questions, since each of them trains all of its words."""
PIECE_WORDS = (4, 8)
"""The fewest and the most words of a piece of a sentence."""


class Aim(NamedTuple):
    """A part of an answer that a question shall ask for, and the sentence or line in which it stands."""

    answer: DocumentAnswer
    sentence: str
    part: str


def choose_aims(passage: DocumentPassage, per_hundred_words: int) -> list[Aim]:
    """Returns the aims of a passage's questions. They go round its names, numbers and pieces of sentences."""
    words = min(count_words(passage.body), sum(min(count_words(each.text), COUNTED_WORDS) for each in passage.answers))
    wanted = max(MIN_QUESTIONS, math.ceil(per_hundred_words * words / 100))
    return list(islice(endless_aims(passage.answers, passage.title), wanted))


def endless_aims(answers: Sequence[DocumentAnswer], title: str, seed: int = 0) -> Iterator[Aim]:
    """Yields aims at `answers` without end. The seed decides how they are cut into pieces."""
    return chain.from_iterable(_round(answers, title, random.Random(f"{seed} {number}")) for number in count())


def _round(answers: Sequence[DocumentAnswer], title: str, draw: random.Random) -> list[Aim]:
    """Returns one aim for each name, number and piece. Each sentence has one before any has a second."""
    ranked: list[tuple[int, Aim]] = []
    for answer in answers:
        lines = split_sentences(answer.text) if "\n" in answer.text else []
        lines = [line for line in lines if not line.endswith(COLONS)] or [answer.text]
        for line in draw.sample(lines, len(lines)) if len(lines) > 1 else lines:
            pieces = list(_pieces(line, draw))
            parts = [*invented_facts(title, line), *draw.sample(pieces, len(pieces))] or [line]
            ranked += enumerate(Aim(answer, line, part) for part in parts)
    return [aim for _, aim in sorted(ranked, key=lambda each: each[0])]


def _pieces(sentence: str, draw: random.Random) -> Iterator[str]:
    spans = word_spans(sentence)
    first = 0
    while first < len(spans):
        last = first + draw.randint(*PIECE_WORDS)
        last = len(spans) if len(spans) - last < PIECE_WORDS[0] else last
        if content_words(piece := sentence[spans[first][0] : spans[last - 1][1]]):
            yield piece
        first = last
