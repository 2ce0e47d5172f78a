"""Checks that the sentence at which a question was aimed does answer that question.

A sentence of the document is true, and can still be a wrong answer: "It was built in 2011" may speak of another ship
than the question does. A reader therefore looks for the answer from the question alone, and must come back to the aim.
"""

from collections.abc import Sequence

from raft_ray.documents.aims import Aim
from raft_ray.documents.passages import DocumentPassage
from raft_ray.matching.key_facts import content_words
from raft_ray.matching.sentences import closing_mark
from raft_ray.models.span_reader import SpanReader

MIN_PROBABILITY = 0.9
"""The probability with which the reader must find the answer in the aimed sentence."""
READ_SENTENCES = 5
READ_CHARACTERS = 800
"""The reader sees this much of a passage, around the aimed sentence."""
MIN_SHARED_WORDS = 2

type AimedQuestion = tuple[str, Aim, DocumentPassage]


def are_answered(asked: Sequence[AimedQuestion], reader: SpanReader | None) -> list[bool]:
    """Returns whether each question is answered by the sentence at which it was aimed.

    Without a reader, that sentence must share more of the question's words than any other sentence of its passage.
    """
    if reader is None:
        return [_is_nearest(*each) for each in asked]
    read = [_around(aim, passage) for _, aim, passage in asked]
    # Without a full stop after each row of a table, the reader takes a name for the end of the row before it.
    closed = ([text if closing_mark(text) else f"{text}." for text in texts] for texts, _ in read)
    spans = reader.read([(question, f"{passage.topic}.", next(closed)) for question, _, passage in asked])
    return [
        span.probability >= MIN_PROBABILITY and span.sentence == aimed and _adds(span.text, question)
        for (question, _, _), (_, aimed), span in zip(asked, read, spans, strict=True)
    ]


def _adds(answer: str, question: str) -> bool:
    return not set(content_words(answer)) <= set(content_words(question))


def _is_nearest(question: str, aim: Aim, passage: DocumentPassage) -> bool:
    words = set(content_words(question))
    shared = {answer: len(words.intersection(content_words(answer.text))) for answer in passage.answers}
    own = shared.pop(aim.answer)
    return own >= MIN_SHARED_WORDS and own > max(shared.values(), default=0) and _adds(aim.answer.text, question)


def _around(aim: Aim, passage: DocumentPassage) -> tuple[list[str], int]:
    """Returns the answers that the reader sees, and the place of the aimed one. A long list is shortened for it."""
    texts = [answer.text for answer in passage.answers]
    aimed = passage.answers.index(aim.answer)
    if len(texts[aimed]) > READ_CHARACTERS and aim.sentence not in (opening := texts[aimed][: READ_CHARACTERS // 2]):
        texts[aimed] = f"{opening}\n{aim.sentence}" if "\n" in texts[aimed] else aim.sentence
    nearest = sorted(range(len(texts)), key=lambda place: abs(place - aimed))[:READ_SENTENCES]
    while len(nearest) > 1 and sum(len(texts[place]) for place in nearest) > READ_CHARACTERS:
        nearest.pop()
    return [texts[place] for place in sorted(nearest)], sorted(nearest).index(aimed)
