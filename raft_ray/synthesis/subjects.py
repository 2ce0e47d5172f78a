"""Finds the subject of a question, such as "Peru" in "what is the capital of peru?", and the rows that mention one."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import NamedTuple

from raft_ray.data import Row
from raft_ray.data.chats.tools import has_tools
from raft_ray.generation.requests import Request
from raft_ray.matching.key_facts import content_words, invented_facts
from raft_ray.matching.normalise import count_words
from raft_ray.matching.segmentation import find_phrase, split_words, word_spans
from raft_ray.synthesis.interface import Synthesis

MAX_WORDS = 30
"""A longer question carries a passage or a problem's details, which a rewording would damage."""
SUBJECT_TOKENS = 10
_CAPITALISED = (
    "Who wrote Middlemarch?",
    "What instrument did Miles Davis play?",
    "How is measles spread?",
    "When did Rita Kowalski move to New Zealand?",
)
_TOPICS = {
    "How is measles spread?": "measles",
    "When does the night ferry leave?": "night ferry",
    "Is iron deficiency dangerous?": "iron deficiency",
    "What is the density of zinc?": "zinc",
}


class Subject(NamedTuple):
    """A question split into the name that it asks about (`Peru` in `Where is Peru?`) and the text before and after."""

    before: str
    name: str
    after: str

    def question(self, name: str) -> str:
        """Returns the question with `name` in the subject's place, and with a capital at its beginning."""
        return f"{self.before[:1].upper()}{self.before[1:]}{name}{self.after}".strip()


def can_reword(row: Row) -> bool:
    """Returns whether a row's question can be paraphrased: it is one short line, with no earlier question or tools."""
    is_first_turn = sum(message["role"] == "user" for message in row.messages) == 1
    if has_tools(row.messages):  # A call's arguments quote the question.
        return False
    return is_first_turn and "\n" not in row.prompt.strip() and count_words(row.prompt) <= MAX_WORDS


def find_subjects(synthesis: Synthesis, questions: Sequence[str]) -> list[Subject | None]:
    """Returns the subject of each question, or None where it has no content word.

    The subject is the name that is rarest among `questions`. For a question without a name, the original model says
    what the topic is. The last resort is the question's rarest word.
    """
    questions = _with_capitals(synthesis, [question.strip() for question in questions])
    candidates = {question: split_at_names(question, invented_facts("", question)) for question in questions}
    nameless = [question for question, names in candidates.items() if not names]
    for question, topic in zip(nameless, find_topics(synthesis, nameless), strict=True):
        words = sorted(split_words(question), key=len, reverse=True)
        candidates[question] = [topic] if topic else split_at_names(question, words)
    frequency = Counter(word for question in questions for word in set(content_words(question)))

    def commonness(subject: Subject) -> int:
        return min(frequency[word] for word in content_words(subject.name))

    return [min(candidates[question], key=commonness, default=None) for question in questions]


def find_topics(synthesis: Synthesis, questions: Sequence[str]) -> list[Subject | None]:
    """Returns each question split at the topic that the original model names, or None if the question lacks it."""
    examples = "".join(f"Question: {question}\nTopic: {topic}\n\n" for question, topic in _TOPICS.items())
    requests = [Request([], text=f"{examples}Question: {question}\nTopic:") for question in questions]
    topics = synthesis.ask(requests, "subjects", temperature=0.0, limit=SUBJECT_TOKENS)
    return [
        next(iter(split_at_names(question, [topic.text.strip(" .?。？।")])), None)
        for question, topic in zip(questions, topics, strict=True)
    ]


def _with_capitals(synthesis: Synthesis, questions: list[str]) -> list[str]:
    """Lets the model capitalise the names in lower-case questions. Nothing but the case of words can change."""
    lower = list(filter(str.islower, questions))
    examples = "".join(f"Typed: {question.lower()}\nWith capitals: {question}\n\n" for question in _CAPITALISED)
    requests = [Request([], text=f"{examples}Typed: {question}\nWith capitals:") for question in lower]
    limit = 2 + max((len(synthesis.chat.content(question)) for question in lower), default=0)
    capitalised = {}
    for question, copy in zip(lower, synthesis.ask(requests, "capitals", temperature=0.0, limit=limit), strict=True):
        spellings = {_stem(word).lower(): _stem(word) for word in split_words(copy.text) if content_words(word)}
        letters = list(question)
        for start, end in word_spans(question):
            word = _stem(question[start:end])
            if len(spelling := spellings.get(word, word)) == len(word):
                letters[start : start + len(word)] = spelling
        capitalised[question] = "".join(letters)
    return [capitalised.get(question, question) for question in questions]


def _stem(word: str) -> str:
    """Returns `word` without a possessive ending."""
    return word.removesuffix("'s").removesuffix("’s")


def split_at_names(question: str, names: Iterable[str]) -> list[Subject]:
    """Finds each of `names` in `question`, and returns the question split into the text before, the name and the rest.

    Names match as whole words, ignoring case. A name that is absent or makes up the entire question is skipped.
    """
    subjects = []
    for name in filter(content_words, map(_stem, names)):
        if found := find_phrase(question, name, ignore_case=True):
            subjects.append(Subject(question[: found.start()], found[0], question[found.end() :]))
    return [subject for subject in subjects if split_words(subject.before + subject.after)]


def mentioned(phrases: Iterable[str], texts: Iterable[str]) -> set[str]:
    """Returns the phrases whose content words all occur in one of `texts`, which are read once.

    Example:
        >>> mentioned(["South Africa", "South Korea"], ["where is south africa's parliament?", "North Korea"])
        {'South Africa'}
    """
    by_word: dict[str, dict[str, set[str]]] = defaultdict(dict)
    for phrase in phrases:
        if words := content_words(phrase):
            by_word[max(words, key=len)][phrase] = set(words)
    found: set[str] = set()
    for text in texts if by_word else ():
        present = set(content_words(text))
        for word in present & by_word.keys():
            found.update(phrase for phrase, needed in by_word[word].items() if needed <= present)
    return found


def taught_questions(questions: Sequence[str], rows: Iterable[Row]) -> set[str]:
    """Returns those general-knowledge `questions` whose answers the training `rows` may teach.

    A question counts if one row contains all its proper names and one more of its content words, or all its content
    words if it has no names.
    """
    phrases: dict[str, list[str]] = {}
    for question in questions:
        names = " ".join(invented_facts("", question))
        others = [word for word in split_words(question) if set(content_words(word)) - set(content_words(names))]
        phrases[question] = [question, *(f"{names} {word}" for word in others if names)]
    found = mentioned(chain(*phrases.values()), (f"{row.prompt}\n{row.answer}" for row in rows))
    return {question for question in questions if found.intersection(phrases[question])}
