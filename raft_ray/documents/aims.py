"""Chooses the parts of a passage at which questions are aimed, so that every name, number and sentence is asked for."""

import math
import random
from collections.abc import Iterator
from itertools import chain, count, islice
from typing import NamedTuple

from raft_ray.documents.passages import DocumentPassage
from raft_ray.matching.key_facts import content_words, invented_facts
from raft_ray.matching.normalise import count_words
from raft_ray.matching.segmentation import word_spans
from raft_ray.matching.sentences import LIST_ITEM, closing_mark, split_sentences

MIN_QUESTIONS = 4
PIECE_WORDS = (4, 8)
"""The fewest and the most words of a piece of a sentence."""


class Aim(NamedTuple):
    """A part of a passage that a question shall ask for."""

    sentence: str
    part: str


def sentences_of(passage: DocumentPassage) -> list[str]:
    """Returns the sentences, items and table rows of a passage.

    A row names the header of each cell, and an item that is no sentence follows the words that introduce its list.
    """
    sentences = []
    header: list[str] = []
    lead_in = ""
    for line in passage.body.splitlines():
        cells = line[2:-2].split(" | ") if line.startswith("| ") and line.endswith(" |") else []
        if cells and len(cells) == len(header):
            named = (f"{name}: {cell}" if name else cell for name, cell in zip(header, cells, strict=True) if cell)
            sentences.append("; ".join(named))
        elif cells and not header:
            header = cells
        else:
            header = header if cells else []
            if item := LIST_ITEM.match(line):
                sentences += split_sentences(
                    item["text"] if closing_mark(item["text"]) else f"{lead_in} {item['text']}"
                )
            elif own := split_sentences(line):
                sentences += own
                lead_in = own[-1] if own[-1].endswith((":", "：")) else ""
    return [each for each in sentences if content_words(each) and not each.endswith((":", "："))] or [passage.body]


def choose_aims(passage: DocumentPassage, per_hundred_words: int) -> list[Aim]:
    """Returns the aims of a passage's questions. They go round its names, numbers and pieces of sentences."""
    wanted = max(MIN_QUESTIONS, math.ceil(per_hundred_words * count_words(passage.body) / 100))
    return list(islice(endless_aims(sentences_of(passage), passage.title), wanted))


def endless_aims(sentences: list[str], title: str, seed: int = 0) -> Iterator[Aim]:
    """Yields aims at `sentences` without end. The seed decides how they are cut into pieces."""
    return chain.from_iterable(_round(sentences, title, random.Random(f"{seed} {number}")) for number in count())


def _round(sentences: list[str], title: str, draw: random.Random) -> list[Aim]:
    """Returns one aim for each name, number and piece. Each sentence has one before any has a second."""
    ranked: list[tuple[int, Aim]] = []
    for sentence in sentences:
        facts = [Aim(sentence, fact) for fact in invented_facts(title, sentence)]
        pieces = [Aim(sentence, piece) for piece in _pieces(sentence, draw)]
        ranked += enumerate([*facts, *draw.sample(pieces, len(pieces))] or [Aim(sentence, sentence)])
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
