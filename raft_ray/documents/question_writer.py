"""Has a model write questions about passages, and answer them with the passage in view.

    passage ── aims ──> questions ── guards ──> answers ── guards, NLI model ──> rows

The model writes plain text, one question or answer at a time, since small models cannot write JSON.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from raft_ray.data.chats.messages import Messages
from raft_ray.documents.aims import Aim, choose_aims
from raft_ray.documents.passages import DocumentPassage
from raft_ray.documents.question_guards import (
    answer_fault,
    question_fault,
    self_contained,
    supported,
    tidy_answer,
    tidy_question,
)
from raft_ray.generation.requests import Completion, Generate, Request
from raft_ray.matching.key_facts import canonical, states
from raft_ray.matching.languages import may_be_english
from raft_ray.models.templates import with_context

QUESTION_TOKENS = 36
ANSWER_TOKENS = 56
TEMPERATURE = 0.8

_EXAMPLE = (
    "Alder Library\n\nThe Alder Library opened on Mill Lane in 1962. Its Map Room, which Rita Kowalski runs, holds "
    "4,000 charts. It closes in August because the roof needs repair."
)
_EXAMPLE_QUESTIONS = {
    "1962": "In what year did the Alder Library open?",
    "Rita Kowalski": "Who runs the Map Room of the Alder Library?",
    "because the roof needs repair": "Why does the Map Room of the Alder Library close in August?",
}


@dataclass(frozen=True)
class WrittenRow:
    """A question about a passage, and its answer."""

    passage: int
    """The passage's index."""
    question: str
    answer: str
    sentence: str
    """The sentence at which the question was aimed."""
    fact: str | None = None
    """The name or number that was asked for, if the answer has it and the question does not."""


@dataclass
class QuestionWriter:
    """Writes the rows of passages.

    Args:
        per_hundred_words: the questions that are sampled for each 100 words.
        batch: the most requests of one call.
        checker: the NLI model. Without one, only the rules check an answer.
        extra_tokens: added to each token limit, for a model that thinks first.
    """

    generate: Generate
    per_hundred_words: int
    batch: int
    checker: str | None
    extra_tokens: int = 0
    refused: Counter[str] = field(default_factory=Counter)
    """The number of questions that gave no row, by reason."""

    def write(self, passages: Sequence[DocumentPassage], progress: Callable[[int, int], None]) -> list[WrittenRow]:
        """Returns the rows in the order of the passages. No question stands twice."""
        aims = [choose_aims(passage, self.per_hundred_words) for passage in passages]
        wanted = [(index, number, aim) for index, own in enumerate(aims) for number, aim in enumerate(own)]
        rows: list[WrittenRow] = []
        seen: set[str] = set()
        # The requests of a batch share their passages, which an engine reads once.
        for start in range(0, len(wanted), self.batch):
            progress(start, len(wanted))
            asked = list(self._questions(passages, wanted[start : start + self.batch], seen))
            rows += self._answered(passages, asked)
        progress(len(wanted), len(wanted))
        return rows

    def _questions(
        self, passages: Sequence[DocumentPassage], wanted: list[tuple[int, int, Aim]], seen: set[str]
    ) -> Iterator[tuple[int, Aim, str]]:
        requests = [Request(question_chat(passages[index], aim), number) for index, number, aim in wanted]
        for (index, _, aim), written in zip(wanted, self._ask(requests, TEMPERATURE, QUESTION_TOKENS), strict=True):
            question = tidy_question(written)
            fault = written.trouble if not question and written.trouble else question_fault(question, passages[index])
            question = self_contained(question, passages[index])
            if self._passes(fault or ("repeated" if canonical(question) in seen else None)):
                seen.add(canonical(question))
                yield index, aim, question

    def _answered(self, passages: Sequence[DocumentPassage], asked: list[tuple[int, Aim, str]]) -> list[WrittenRow]:
        chats = [with_context([{"role": "user", "content": text}], passages[index].text) for index, _, text in asked]
        rows = []
        answers = self._ask(list(map(Request, chats)), 0.0, ANSWER_TOKENS)
        for (index, aim, question), written in zip(asked, answers, strict=True):
            answer = tidy_answer(written)
            if self._passes(answer_fault(question, answer, passages[index])):
                is_asked = aim.is_fact and states(answer, aim.part) and not states(question, aim.part)
                rows.append(WrittenRow(index, question, answer, aim.sentence, aim.part if is_asked else None))
        if self.checker is None:
            return rows
        follows = supported([(row.answer, passages[row.passage]) for row in rows], self.checker)
        return [row for row, each in zip(rows, follows, strict=True) if self._passes(None if each else "unsupported")]

    def _ask(self, requests: list[Request], temperature: float, limit: int) -> list[Completion]:
        if not requests:
            return []
        return self.generate(requests, temperature=temperature, max_new_tokens=limit + self.extra_tokens, seed=0)

    def _passes(self, fault: str | None) -> bool:
        if fault:
            self.refused[fault] += 1
        return fault is None


def question_chat(passage: DocumentPassage, aim: Aim) -> Messages:
    """Returns the chat that asks for one question about a part of a passage, after three examples."""

    def request(part: str) -> str:
        return f'Write one self-contained question whose answer is this part: "{part}"'

    chat: Messages = []
    for part, question in _EXAMPLE_QUESTIONS.items():
        opening = "" if chat else f"Text: {_EXAMPLE}\n\n"
        chat += [{"role": "user", "content": opening + request(part)}, {"role": "assistant", "content": question}]
    language = "" if may_be_english(passage.body) else "\nWrite it in the language of the text."
    return [*chat, {"role": "user", "content": f"Text: {passage.text}\n\n{request(aim.part)}{language}"}]
