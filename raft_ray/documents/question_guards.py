"""Checks the questions that a model writes about a passage, and its answers. A wrong row would teach a false fact."""

import re
from collections.abc import Sequence

from raft_ray.documents.aims import sentences_of
from raft_ray.documents.passages import DocumentPassage
from raft_ray.generation.requests import Completion
from raft_ray.matching.key_facts import content_words, invented_facts
from raft_ray.matching.mixed_language import mixed_in_words
from raft_ray.matching.normalise import count_words
from raft_ray.matching.sentences import LIST_ITEM, closing_mark, is_question, split_sentences, statements
from raft_ray.models.entailment import nli_model

MIN_QUESTION_WORDS = 3
ANSWER_SENTENCES = 2
MIN_SUPPORT = 0.95
"""The least probability with which an answer must follow from its passage. The NLI model gives many false answers more
than 0.5, and a true one that it refuses is replaced by the passage's own sentence."""

_SOURCE = (
    r"(?:the|this|that|your) (?:(?:given|provided|above) )?"
    r"(?:text|passage|context|excerpt|sentence|information|document|article|paragraph|section)"
)
_FOREIGN_SOURCE = (
    r"\b(?:(?:im|dem|der|laut) Text|(?:le|du|ce) texte|(?:d?el|[ond]o?) texto|(?:il|[dn]el) testo)\b|文中|本文"
)
_MENTIONS_SOURCE = re.compile(
    rf"(?i)\b{_SOURCE}\b|{_FOREIGN_SOURCE}|\b(?:this part|states that|provides information)\b"
    r"|\b(?:mentioned|described|stated|provided|specified)(?: above| here| in th|\W*$)"
)
_LEAD_IN = re.compile(rf"(?i)^(?:according to|based on) {_SOURCE}(?: provided| given)?, *|,? according to {_SOURCE}")
_QUESTION_LABEL = re.compile(r"^\W*\w+(?: \d+)?[* ]*[:：][* ]*(?=\D)")
"""Such as `**Question:**` or `Frage 1:`."""
_ANSWER_LABEL = re.compile(r"(?i)^\W*(?:answer|a)\**:[* ]*")


def tidy_question(written: Completion) -> str:
    """Returns the first question of a completion without a reference to the text, or "" if it has none."""
    first = next(iter(split_sentences(_QUESTION_LABEL.sub("", written.text))), "").strip("\"'“” *")
    return _without_lead_in(first) if is_question(first) else ""


def tidy_answer(written: Completion) -> str:
    """Returns the first whole sentences of a completion without a reference to the text, or "" if it has none.

    A list counts only as a whole.
    """
    text = _ANSWER_LABEL.sub("", written.text)
    if LIST_ITEM.search(text):
        return "" if written.truncated else _without_lead_in(text.strip())
    sentences = split_sentences(text)
    if written.truncated and sentences and not closing_mark(sentences[-1]):
        sentences.pop()
    return _without_lead_in(" ".join(sentences[:ANSWER_SENTENCES]))


def _without_lead_in(text: str) -> str:
    rest, count = _LEAD_IN.subn("", text)
    return rest[:1].upper() + rest[1:] if count else text


def question_fault(question: str, passage: DocumentPassage) -> str | None:
    """Returns the reason for which a question is refused, or None."""
    if count_words(question) < MIN_QUESTION_WORDS:
        return "no_question"
    if not set(content_words(question)) & set(content_words(passage.text)):
        return "off_topic"
    return _text_fault(question, passage)


def answer_fault(question: str, answer: str, passage: DocumentPassage) -> str | None:
    """Returns the reason for which the rules refuse an answer, or None. `supported` checks its meaning."""
    if not answer or is_question(answer):
        return "no_answer"
    if set(content_words(answer)) <= set(content_words(question)):
        return "nothing_new"
    return _text_fault(answer, passage)


def _text_fault(text: str, passage: DocumentPassage) -> str | None:
    if any(found[0].lower().strip("?. ") not in passage.text.lower() for found in _MENTIONS_SOURCE.finditer(text)):
        return "mentions_text"
    if mixed_in_words(text, passage.text):
        return "language"
    return "invented" if invented_facts(passage.text, text) else None


def self_contained(question: str, passage: DocumentPassage) -> str:
    """Puts the title before a question that names neither the title nor any other name.

    Example:
        >>> passage = DocumentPassage("", None, "The Mill", (), "It grinds rye. Ada Byron runs it.")
        >>> self_contained("What does it grind?", passage), self_contained("What does the mill grind?", passage)
        ('The Mill: What does it grind?', 'What does the mill grind?')
    """
    names_title = set(content_words(passage.title)) <= set(content_words(question))
    has_name = any(name[:1].isupper() for name in invented_facts("", question))
    return question if names_title or has_name else f"{passage.title}: {question}"


def supported(answers: Sequence[tuple[str, DocumentPassage]], model: str) -> list[bool]:
    """Returns whether each sentence of each answer follows from its passage, by the NLI `model`."""
    pairs = [
        [(_premise(sentence, passage), sentence) for sentence in statements(answer) if sentence not in passage.body]
        for answer, passage in answers
    ]
    flat = [pair for own in pairs for pair in own]
    probability = dict(zip(flat, nli_model(model).entailments(flat), strict=True))
    return [all(probability[pair] >= MIN_SUPPORT for pair in own) for own in pairs]


def _premise(claim: str, passage: DocumentPassage) -> str:
    """Returns the sentences that have the claim's words, with the one before the nearest, to which a pronoun refers."""
    sentences = sentences_of(passage)
    words = [set(content_words(sentence)) for sentence in sentences]
    wanted = set(content_words(claim))
    nearest = max(range(len(sentences)), key=lambda index: len(wanted & words[index]))
    chosen = {max(0, nearest - 1), nearest}
    wanted -= set().union(*(words[index] for index in chosen))
    other = max(range(len(sentences)), key=lambda index: len(wanted & words[index]))
    if wanted & words[other]:
        chosen.add(other)
    return " ".join([f"{passage.topic}.", *(sentences[index] for index in sorted(chosen))])
