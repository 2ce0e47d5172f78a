"""Turns a row around: a reverse question gives the row's answer and asks for its subject.

A model that has learned "Where did Henry Knox die? In Thomaston" does not thereby know who died in Thomaston. Small
models cannot write such questions: of those that Granite 350M wrote, about one in three asked for the subject. So the
model only says what kind of thing the subject is, and that noun takes the subject's place in the row's sentence:

    Henry Knox died in Thomaston.  +  general  ->  Which general died in Thomaston?

The frames are English, so a table in another language has no reversals.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from raft_ray.data import Row
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.data.chats.messages import Messages
from raft_ray.distill.encoding import target_answer
from raft_ray.generation.requests import Request
from raft_ray.matching.key_facts import content_words, invented_facts, states
from raft_ray.matching.languages import may_be_english
from raft_ray.matching.segmentation import find_phrase
from raft_ray.matching.sentences import split_yes_or_no, statements
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.subjects import Subject, can_reword, find_subjects, find_topics, split_at_names

MAX_ROWS = 5000
"""Of a larger table, a random sample of this many rows is turned around."""
KIND_TOKENS = 5
_KINDS = {
    "Middlemarch": "novel",
    "Rita Kowalski": "person",
    "Peru": "country",
    "measles": "disease",
    "Miles Davis": "musician",
    "night ferry": "boat",
    "Leeds": "city",
    "Tom Berg": "person",
}


@dataclass(frozen=True)
class Reversal:
    """A row's fact, with the place of its subject marked.

    Example:
        >>> row = Row(0, 1, [{"role": "user", "content": "Where did Henry Knox die?"}], "Thomaston", ["Thomaston"])
        >>> asked = Subject("Where did ", "Henry Knox", " die?")
        >>> Reversal(row, "general", asked, "Henry Knox died in Thomaston.").questions()
        ['Which general died in Thomaston?', 'Name the general: This general died in Thomaston.']
    """

    row: Row
    kind: str
    """A noun for the kind of thing that the subject is."""
    asked: Subject
    """The row's question, split at its subject."""
    statement: str
    """The first sentence of the row's answer, or the whole of a terse answer."""

    @property
    def stated(self) -> Subject | None:
        """The statement split at the subject, or None if it does not name the subject exactly once."""
        found = list(re.finditer(rf"(?<!\w){re.escape(self.asked.name)}(?!\w)", self.statement, re.IGNORECASE))
        if len(found) != 1:
            return None
        return Subject(self.statement[: found[0].start()], found[0][0], self.statement[found[0].end() :])

    @property
    def subject(self) -> str:
        """The right answer to the reverse questions."""
        return (self.stated or self.asked).name

    @property
    def answer(self) -> str:
        """A sentence that answers the reverse questions."""
        return self.statement if self.stated else f"That is {self.subject}."

    def questions(self) -> list[str]:
        """Returns the reverse questions that a training may use. The first is the plainest."""
        if (stated := self.stated) is None:
            return [f"{self._described('some')} Which {self.kind} is meant?"]
        asking = f"{_replaced(stated, f'which {self.kind}').rstrip('.!')}?"
        return [asking, f"Name the {self.kind}: {_replaced(stated, f'this {self.kind}')}"]

    def test_question(self) -> str:
        """Returns the reverse question in a frame that no training uses."""
        return f"{self._described('a certain')} Do you know which {self.kind} that is?"

    def chat(self, message: str) -> Messages:
        """Returns the chat that asks `message` in the place of the row's question, under the row's system prompt."""
        return [*self.row.messages[:-1], {"role": "user", "content": message}]

    def question_about(self, phrase: str) -> str:
        """Returns the row's own question with `phrase` in the place of its subject."""
        return _replaced(self.asked, phrase)

    def _described(self, article: str) -> str:
        phrase = f"{article} {self.kind}"
        if stated := self.stated:
            return _replaced(stated, phrase)
        return f'To "{self.question_about(phrase)}" the answer is: {self.statement.rstrip(".")}.'


def trained_reversals(synthesis: Synthesis) -> list[Reversal]:
    """Returns the reversals of the training rows, in the words of the answers that are trained."""
    rows = synthesis.rows.sample(MAX_ROWS)
    return find_reversals(synthesis, rows, [target_answer(row, synthesis.config.target) for row in rows])


def find_reversals(synthesis: Synthesis, rows: Sequence[Row], answers: Sequence[str]) -> list[Reversal]:
    """Returns the reversal of each row that has one.

    A row has none if its answer gives its subject away, or if its fact also holds for another subject of the table.

    Args:
        answers: the text in which each row's fact is stated, which is its refined or its gold answer.
    """
    if not rows or not may_be_english("\n".join(row.prompt for row in rows)):
        return []
    usable = [
        (row, statements(split_yes_or_no(answer)[1])[0])
        for row, answer in zip(rows, answers, strict=True)
        if can_reword(row) and answer_kind(row.answer) is not AnswerKind.formal and content_words(answer)
    ]
    subjects = _subjects(synthesis, usable)
    named = [(row, subject, statement) for (row, statement), subject in zip(usable, subjects, strict=True) if subject]
    examples = "".join(f"{name}: a {kind}\n" for name, kind in _KINDS.items())
    requests = [Request([], text=f"What each name stands for\n{examples}{asked.name}: a") for _, asked, _ in named]
    kinds = synthesis.ask(requests, "kinds of subjects", temperature=0.0, limit=KIND_TOKENS)
    reversals = [
        Reversal(row, _noun(kind.text, asked.name), asked, statement)
        for (row, asked, statement), kind in zip(named, kinds, strict=True)
    ]
    return _unambiguous(synthesis, list(filter(_hides_subject, reversals)))


def _hides_subject(reversal: Reversal) -> bool:
    terse = reversal.row.answer if answer_kind(reversal.row.answer) is AnswerKind.facts else ""
    return not any(states(text, reversal.subject) for text in (reversal.test_question(), terse))


def _subjects(synthesis: Synthesis, stated: Sequence[tuple[Row, str]]) -> list[Subject | None]:
    """Returns each question's subject: the rarest name that its statement repeats, or else the model's choice.

    A statement has the capitals that a question may lack, and so shows where a name begins and ends. Prose is often
    about a term, of which capitals mark only a part, as in "Fabry disease". There, the topic that the model names comes
    first, if the statement repeats it.
    """
    prose = [row for row, _ in stated if answer_kind(row.answer) is AnswerKind.prose]
    topics = find_topics(synthesis, [row.prompt.strip() for row in prose])
    topic_of = dict(zip((row.index for row in prose), topics, strict=True))
    frequency = Counter(word for row, _ in stated for word in set(content_words(row.prompt)))

    def repeated_name(row: Row, statement: str) -> Subject | None:
        is_prose = row.index in topic_of
        if (topic := topic_of.get(row.index)) and find_phrase(statement, topic.name, ignore_case=True):
            return topic
        # A word before the statement makes its first word count as a name.
        names = (re.sub(r"^(?:The|An?) |['’]s\b.*", "", name) for name in invented_facts("", f"and {statement}"))
        return min(
            (
                subject._replace(name=name)
                for name in names
                for subject in split_at_names(row.prompt.strip(), [name])
                if name[:1].isupper() and (is_prose or not states(row.answer, name))
                # Where the question has capitals, a word without one is no name, even if it opens the statement.
                if not is_prose or row.prompt.islower() or not subject.name.islower()
            ),
            key=lambda subject: min(frequency[word] for word in content_words(subject.name)),
            default=None,
        )

    found = {row.index: repeated_name(row, statement) for row, statement in stated}
    nameless = [row for row, _ in stated if found[row.index] is None]
    found |= zip(
        (row.index for row in nameless), find_subjects(synthesis, [row.prompt for row in nameless]), strict=True
    )
    return list(found.values())


def _noun(text: str, name: str) -> str:
    """Returns the noun with which a model's completion begins, or a noun that suits anything."""
    words = re.split(r"\b(?:of|in|that|who|which|from|with|for|and|or)\b|[^\w -]", text)[0].split()
    noun = words[-1] if words else ""
    return noun if noun.isalpha() and noun.islower() and content_words(noun) and not states(noun, name) else "one"


def _replaced(text: Subject, phrase: str) -> str:
    """Returns the text with `phrase` in the place of the subject and its article."""
    noun = re.escape(phrase.split()[-1])
    after = re.sub(rf"^ {noun}\b", "", text.after)  # "The Danish language" shall not become "which language language".
    whole = re.sub(r"(?i)\b(?:the|an?) $", "", text.before) + phrase + after
    return whole[:1].upper() + whole[1:].rstrip()


def _unambiguous(synthesis: Synthesis, reversals: list[Reversal]) -> list[Reversal]:
    """Drops the reversals for which a row about another subject has every word of the answer."""
    wanted = [
        set(content_words(each.row.answer)).intersection(content_words(each.statement))
        - set(content_words(each.subject))
        for each in reversals
    ]
    by_word: dict[str, list[int]] = defaultdict(list)
    for place, words in enumerate(wanted):
        if words:
            by_word[max(sorted(words), key=len)].append(place)
    shared: set[int] = set()
    for row in synthesis.taught_rows():
        words = set(content_words(row.answer))
        for place in (place for word in words for place in by_word.get(word, ()) if place not in shared):
            if wanted[place] <= words and not states(row.prompt, reversals[place].subject):
                shared.add(place)
    return [each for place, each in enumerate(reversals) if wanted[place] and place not in shared]
