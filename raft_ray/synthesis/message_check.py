"""Decides whether a row answers a written message, and with which words.

A message must lead back to its row: of all rows, a sentence embedder must find that one nearest. Embeddings hardly tell
"Solo" from "Studio", so a message must also have a word that sets its row apart from the row's siblings.

Shapes: N rows, M messages, D dimensions.
"""

from collections import Counter
from collections.abc import Sequence
from functools import cache
from itertools import compress

import numpy as np

from raft_ray.config import Config
from raft_ray.data import Row
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.distill.encoding import target_answer
from raft_ray.matching.key_facts import content_words, invented_facts, states
from raft_ray.matching.negation import negated_parts
from raft_ray.matching.sentences import is_question, is_yes_or_no, split_yes_or_no
from raft_ray.synthesis.search import RowSearch

MIN_COSINE = 0.35
"""A message that is further from its row says too little, as "how long does it take" does."""
SIBLING_COSINE = 0.7
"""Questions that differ in a name or a number are siblings if their other words are the same, or at this cosine."""
SAME_QUESTION = 0.85
"""A bare Yes or No is true only of a question that is this similar to the row's."""


class MessageCheck:
    """Checks messages against all rows that a model is taught. Rows are named by their place in `rows`.

    Args:
        is_faq: the table has a domain of its own. In a table of facts, a message must name its row's subject or answer.
    """

    def __init__(self, config: Config, rows: Sequence[Row], *, is_faq: bool) -> None:
        self.rows, self._is_faq = rows, is_faq
        self.search = RowSearch.of(config, rows)
        self.questions_ND = self.search.vectors([row.prompt for row in rows])
        sums_ND = self.questions_ND + self.search.entries_ND
        self._directions_ND = sums_ND / np.linalg.norm(sums_ND, axis=1, keepdims=True).clip(1e-12)
        self._targets = [target_answer(row, config.target) for row in rows]
        self._asked = [set(content_words(row.prompt)) for row in rows]
        self._said = [words | set(content_words(row.answer)) for words, row in zip(self._asked, rows, strict=True)]
        self._names = [set(content_words(" ".join(invented_facts("", row.prompt)))) for row in rows]
        self._is_terse = [answer_kind(row.answer) is AnswerKind.facts for row in rows]
        self._uses = Counter(word for words in self._asked for word in words)
        self._answer_uses = Counter(row.answer for row in rows)
        self._siblings = cache(self._find_siblings)

    def kept(self, messages: Sequence[tuple[int, str]], *, among: int = 1) -> list[tuple[int, str]]:
        """Returns those pairs of a row's place and a message in which the row answers the message.

        Args:
            among: the row, or one with its answer, must be among this many nearest rows.
        """
        messages = [(place, text) for place, text in messages if self.names_its_row(place, text)]
        if not self._is_faq:
            messages = self._asking_for_the_same(messages)
        kept = []
        for (place, text), vector_D in zip(messages, self.search.vectors([text for _, text in messages]), strict=True):
            cosines_N = self._directions_ND @ vector_D
            nearer = {self.rows[other].answer for other in np.flatnonzero(cosines_N > cosines_N[place]).tolist()}
            if cosines_N[place] >= MIN_COSINE and len(nearer - {self.rows[place].answer}) < among:
                kept.append((place, text))
        return kept

    def names_its_row(self, place: int, text: str) -> bool:
        """Returns whether the words of `text` allow the row's answer as the reply, whatever its embedding says."""
        row, target, words = self.rows[place], self._targets[place], set(content_words(text))
        if is_yes_or_no(target) and not self._asks_the_same(place, text):
            return False
        has_answer = self._is_terse[place] and states(text, row.answer)
        if has_answer and target == row.answer:  # Only a sentence answers a reverse question.
            return False
        if not self._is_faq:
            return bool(words & self._rarest_words(place)) or (has_answer and self._answer_uses[row.answer] == 1)
        own = self._said[place]
        return all(
            words & (own - self._said[sibling]) and not words & (self._names[sibling] - own)
            for sibling in self._siblings(place)
        )

    def quotes_only(self, place: int, text: str) -> bool:
        """Returns whether this row, and no other, has all content words of `text`."""
        words = set(content_words(text))
        return words <= self._said[place] and sum(words <= said for said in self._said) == 1

    def reply(self, place: int) -> str:
        """Returns the row's answer to a message. Its opening Yes or No is true only of the row's own question."""
        return split_yes_or_no(self._targets[place])[1]

    def _asking_for_the_same(self, messages: list[tuple[int, str]]) -> list[tuple[int, str]]:
        """Returns the messages that resemble their row's question even without its names and its answer.

        A name dominates an embedding, so "Which language do they speak in Peru?" would lead back to Peru's currency.
        """
        messages_MD = self.search.vectors([self._without_names(place, text) for place, text in messages])
        asked_MD = self.search.vectors([self._without_names(place, self.rows[place].prompt) for place, _ in messages])
        return list(compress(messages, np.einsum("md,md->m", messages_MD, asked_MD) >= MIN_COSINE))

    def _without_names(self, place: int, text: str) -> str:
        names = self._names[place] | (self._said[place] - self._asked[place] if self._is_terse[place] else set())
        return " ".join(word for word in text.split() if names.isdisjoint(content_words(word))) or text

    def _asks_the_same(self, place: int, text: str) -> bool:
        question = self.rows[place].prompt
        if not is_question(text) or len(negated_parts(text)) != len(negated_parts(question)):
            return False
        opens_alike = text.lower().split()[0] == question.lower().split()[0]
        return opens_alike and float(self.search.vectors([text])[0] @ self.questions_ND[place]) >= SAME_QUESTION

    def _rarest_words(self, place: int) -> set[str]:
        """Returns the names in a row's question, or else the words of it that the fewest other questions have."""
        words = self._names[place] or self._asked[place]
        least = min((self._uses[word] for word in words), default=0)
        return {word for word in words if self._uses[word] == least}

    def _find_siblings(self, place: int) -> list[int]:
        cosines_N = self.questions_ND @ self.questions_ND[place]
        form = self._asked[place] - self._names[place]
        return [
            other
            for other, names in enumerate(self._names)
            if names - self._asked[place] and self._names[place] - self._asked[other]
            if self._asked[other] - names == form or cosines_N[other] >= SIBLING_COSINE
            if self.rows[other].answer != self.rows[place].answer
        ]
