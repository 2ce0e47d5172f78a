"""Tells a domain set from a table to be memorised, where the rows themselves show no sign of a skill.

A domain set is tested on new questions, for which memorising its rows does nothing. The user's test questions show
that. Without any, rows are held out, to try whether the other rows teach anything about them.
"""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from statistics import fmean, median

from raft_ray.data import Row
from raft_ray.matching.normalise import words

MIN_QUESTIONS = 10
"""A smaller test decides nothing."""
MIN_ANSWERED = 0.6
"""A table is memorised if it answers this share of the test, or if the test asks for this share of its rows."""
STATED_SHARE = 0.6
"""A row states an answer if it has this share of the answer's words, each weighted by its rarity."""
TERSE_WORDS = 4
"""Up to this many words, rows about different subjects may have the same answer by chance."""
MAX_WORDINGS = 3
"""An answer that more rows have is a common one, and not one fact in several wordings."""
SUBJECT_SHARE = 0.4
"""A question names a row's subject if it has this share of that subject's words."""
SEARCHED_WORDS = 8
"""The rows that may state an answer are found by this many of its rarest words."""
MAX_CANDIDATES = 200

MIN_TRIAL_ROWS = 500
"""A smaller table is cheap to memorise, and has too few rows to teach a domain."""
MIN_TRIAL_WORDS = 30
"""Shorter answers are facts, of which only the sentence around them carries over to other rows."""
TRIAL_EVERY = 10
PHRASE_WORDS = 3
MIN_PREDICTED = 0.25
"""The share of the held-out answers' phrases that the other rows of a domain set have too."""
_WORD = re.compile(r"\w+")


def asks_new_questions(table: Iterable[Row], test: Sequence[Row]) -> bool | None:
    """Returns whether `test` asks for other things than the rows of `table` say, or None if it is too small to tell."""
    questions = [row for row in test if not row.is_unanswerable]
    if len(questions) < MIN_QUESTIONS:
        return None
    index = _AnswerIndex(table)
    answered, asked_rows = 0, set[int]()
    for question in questions:
        stating = list(index.stating_rows(question))
        same = [place for place in stating if index.has_subject(place, question)]
        answered += bool(same) or any(map(index.is_telling, stating))
        asked_rows.update(same[:1])
    return answered < MIN_ANSWERED * len(questions) and len(asked_rows) < MIN_ANSWERED * len(index.answers)


def predicts_held_out_rows(rows: Sequence[Row]) -> bool:
    """Holds a tenth of many long answers out, and returns whether the others have a good part of their phrases.

    Such rows share the wording and the statements of a domain, which a model carries over to new questions.
    """
    answers = list(dict.fromkeys(row.answer for row in rows))
    if len(answers) < MIN_TRIAL_ROWS or median(len(_split(answer)) for answer in answers) < MIN_TRIAL_WORDS:
        return False
    known = {phrase for place, answer in enumerate(answers) if place % TRIAL_EVERY for phrase in _phrases(answer)}
    held_out = filter(None, map(_phrases, answers[::TRIAL_EVERY]))
    return fmean(len(phrases & known) / len(phrases) for phrases in held_out) >= MIN_PREDICTED


class _AnswerIndex:
    """Finds the row of a table that states a test question's answer, by the words that they share."""

    def __init__(self, table: Iterable[Row]) -> None:
        self.questions: list[frozenset[str]] = []
        self.answers: list[frozenset[str]] = []
        self._rows_with: dict[str, list[int]] = defaultdict(list)
        self._uses: Counter[str] = Counter()
        for place, row in enumerate(table):
            self.questions.append(_words(row.prompt))
            self.answers.append(_words(" ".join(row.answers)))
            self._uses.update(self.questions[-1] | self.answers[-1])
            for word in self.questions[-1] | self.answers[-1]:
                self._rows_with[word].append(place)
        self._answer_uses = Counter(self.answers)

    def stating_rows(self, question: Row) -> Iterator[int]:
        """Yields the places of rows that have most of the words which an answer adds to its question."""
        asked = _words(question.prompt)
        for answer in filter(None, map(_words, question.answers)):
            added = answer - asked or answer
            least = STATED_SHARE * self._weight(added)
            rarest = sorted(filter(self._uses.get, answer | asked), key=lambda word: (self._uses[word], word))
            candidates = (place for word in rarest[:SEARCHED_WORDS] for place in self._rows_with[word])
            for place in dict.fromkeys(islice(candidates, MAX_CANDIDATES)):
                own = self.answers[place]
                # A test may give as a sentence what the table gives as a name.
                if (0 < len(own) <= TERSE_WORDS and own <= added) or self._weight(added & own) >= least:
                    yield place

    def has_subject(self, place: int, question: Row) -> bool:
        """Returns whether `question` names a row's subject, for which the rarest words of the row's question stand."""
        own = self.questions[place]
        fewest = min(map(self._uses.__getitem__, own), default=0)
        subject = {word for word in own if self._uses[word] <= 2 * fewest}
        return len(subject & _words(question.prompt)) >= SUBJECT_SHARE * len(subject)

    def is_telling(self, place: int) -> bool:
        """Returns whether a row's answer is unlikely to be that of another question, whatever words ask for it."""
        own = self.answers[place]
        if len(self.answers) < MIN_TRIAL_ROWS:
            return self._answer_uses[own] <= MAX_WORDINGS
        return len(own) > TERSE_WORDS and self._answer_uses[own] <= MAX_WORDINGS

    def _weight(self, some: Iterable[str]) -> float:
        return sum(math.log(1 + len(self.answers) / (1 + self._uses[word])) for word in some)


def _split(text: str) -> list[str]:
    """Returns the words of `text` in lower case. A whole table is read, so plain words take a faster way."""
    text = text.casefold()
    return [word for found in _WORD.findall(text) for word in ([found] if found.isascii() else words(found))]


def _words(text: str) -> frozenset[str]:
    return frozenset(_split(text))


def _phrases(text: str) -> set[tuple[str, ...]]:
    said = _split(text)
    return {tuple(said[start : start + PHRASE_WORDS]) for start in range(len(said) - PHRASE_WORDS + 1)}
