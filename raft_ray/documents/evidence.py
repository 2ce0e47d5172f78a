"""Finds the sentence of a passage that answers a written question, against which the written answer is then checked.

An answer can follow from its passage and still be wrong: "It was built in 2011" is true of another ship than the one
that the question names. The evidence is therefore found from the question alone.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from raft_ray.documents.aims import Aim, sentences_of
from raft_ray.documents.passages import DocumentPassage
from raft_ray.matching.key_facts import content_words, invented_facts
from raft_ray.matching.normalise import count_words
from raft_ray.matching.sentences import closing_mark
from raft_ray.models.span_reader import SpanReader

MIN_PROBABILITY = 0.5
"""A passage answers a question if the reader finds the answer in one sentence with this probability."""
READ_SENTENCES = 16
READ_CHARACTERS = 1500
"""The reader sees this much of a long passage, around the sentence at which the question was aimed."""
MAX_QUOTED_WORDS = 50
MIN_QUOTED_SHARE = 0.6
"""Without a reader, a sentence may stand as the answer if it has this share of the question's words."""


@dataclass(frozen=True)
class Evidence:
    """The sentence that answers a question."""

    question: str
    passage: DocumentPassage
    sentence: str
    span: str | None
    """The words of it that a reader has marked as the answer, or None without a reader."""

    def agrees_with(self, answer: str) -> bool:
        """Returns whether `answer` has the marked words or, without any, only the sentence's names and numbers."""
        if self.span is None:
            return not invented_facts(f"{self.passage.topic}\n{self.question}\n{self.sentence}", answer)
        return set(content_words(self.span)) <= set(content_words(f"{self.question}\n{answer}"))

    def quotation(self, aim: Aim) -> str | None:
        """Returns the sentence in place of a refused answer if the question was aimed at it, or else None."""
        asked = set(content_words(self.question)) - set(content_words(self.passage.title))
        said = set(content_words(self.sentence))
        is_close = len(asked & said) >= max(2, MIN_QUOTED_SHARE * len(asked)) and bool(said - asked)
        fits = self.sentence == aim.sentence and (self.span is not None or is_close)
        return self.sentence if fits and count_words(self.sentence) <= MAX_QUOTED_WORDS else None


def find_evidence(
    asked: Sequence[tuple[str, Aim, DocumentPassage]], reader: SpanReader | None
) -> list[Evidence | None]:
    """Returns the evidence for each question, or None if its passage does not answer it.

    Without a reader, the evidence is the sentence that shares the most words with the question.
    """
    if reader is None:
        return [Evidence(question, passage, _nearest(question, aim, passage), None) for question, aim, passage in asked]
    texts = [(question, f"{passage.topic}.", _around(aim, passage)) for question, aim, passage in asked]
    # Without a full stop after each row of a table, the reader takes a name for the end of the row before it.
    spans = reader.read([(question, topic, list(map(_closed, sentences))) for question, topic, sentences in texts])
    return [
        Evidence(question, passage, sentences[span.sentence], span.text)
        if span.probability >= MIN_PROBABILITY and not set(content_words(span.text)) <= set(content_words(question))
        else None
        for (question, _, passage), (_, _, sentences), span in zip(asked, texts, spans, strict=True)
    ]


def _closed(sentence: str) -> str:
    return sentence if closing_mark(sentence) else f"{sentence}."


def _nearest(question: str, aim: Aim, passage: DocumentPassage) -> str:
    words = set(content_words(question))
    return max([aim.sentence, *sentences_of(passage)], key=lambda each: len(words.intersection(content_words(each))))


def _around(aim: Aim, passage: DocumentPassage) -> list[str]:
    sentences = sentences_of(passage)
    aimed = sentences.index(aim.sentence)
    nearest = sorted(range(len(sentences)), key=lambda place: abs(place - aimed))[:READ_SENTENCES]
    while len(nearest) > 1 and sum(len(sentences[place]) for place in nearest) > READ_CHARACTERS:
        nearest.pop()
    return [sentences[place] for place in sorted(nearest)]
