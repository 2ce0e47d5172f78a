"""Has a model write questions about passages, and answer them with the passage in view.

    passage ── aims ──> questions ── guards, evidence ──> answers ── guards, evidence, NLI model ──> rows
                                                              └── refused ──> the evidence's sentence, if it fits

The model writes plain text, one question or answer at a time, since small models cannot write JSON.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from raft_ray.data.chats.messages import Messages
from raft_ray.documents.aims import Aim, choose_aims
from raft_ray.documents.evidence import Evidence, find_evidence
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
from raft_ray.matching.key_facts import canonical, content_words, invented_facts, states
from raft_ray.matching.languages import language_name, language_of, token_factor
from raft_ray.models.span_reader import SpanReader
from raft_ray.models.templates import with_context

QUESTION_TOKENS = 36
ANSWER_TOKENS = 56
"""The token limits in English."""
TEMPERATURE = 0.8

_EXAMPLES = (
    (
        "Alder Library\n\nThe library opened on Mill Lane in 1962. Rita Kowalski runs its Map Room.",
        Aim("Rita Kowalski runs its Map Room.", "Rita Kowalski", is_fact=True),
        "Who runs the Map Room of the Alder Library?",
    ),
    (
        "The Lost Key\n\nA shepherd came home late. He slept in the barn, because he had dropped his key.",
        Aim("He slept in the barn, because he had dropped his key.", "because he had dropped his key", is_fact=False),
        "Why did the shepherd sleep in the barn?",
    ),
    (
        "Tin\n\nTin is a soft metal. It melts at 232 degrees, and is used to coat steel cans.",
        Aim("It melts at 232 degrees, and is used to coat steel cans.", "to coat steel cans", is_fact=False),
        "What is tin used for?",
    ),
)
"""A text, an aim and a question. With several questions on one text, a small model copies that text's names."""


@dataclass(frozen=True)
class WrittenRow:
    """A question about a passage, and its answer."""

    passage: int
    """The passage's index."""
    question: str
    answer: str
    sentence: str
    """The sentence of the passage that answers the question."""
    fact: str | None = None
    """The name or number that was asked for, if the answer has it and the question does not."""


@dataclass
class QuestionWriter:
    """Writes the rows of passages.

    Args:
        per_hundred_words: the questions that are sampled for each 100 words.
        batch: the most requests of one call.
        checker: the NLI model. Without one, only the rules check an answer.
        reader: the model that finds each question's answer in its passage, if one reads the language.
        extra_tokens: added to each token limit, for a model that thinks first.
    """

    generate: Generate
    per_hundred_words: int
    batch: int
    checker: str | None
    reader: SpanReader | None = None
    extra_tokens: int = 0
    refused: Counter[str] = field(default_factory=Counter)
    """The number of questions that gave no row, by reason."""
    _token_factor: int = field(default=1, init=False)

    def write(self, passages: Sequence[DocumentPassage], progress: Callable[[int, int], None]) -> list[WrittenRow]:
        """Returns the rows in the order of the passages. No question stands twice."""
        aims = [choose_aims(passage, self.per_hundred_words) for passage in passages]
        wanted = [(index, number, aim) for index, own in enumerate(aims) for number, aim in enumerate(own)]
        rows: list[WrittenRow] = []
        seen: set[tuple[str, str]] = set()
        self._token_factor = max((token_factor(passage.body) for passage in passages), default=1)
        # The requests of a batch share their passages, which an engine reads once.
        for start in range(0, len(wanted), self.batch):
            progress(start, len(wanted))
            asked = list(self._questions(passages, wanted[start : start + self.batch], seen))
            rows += self._answered(list(self._answerable(passages, asked)))
        progress(len(wanted), len(wanted))
        return _with_headings(rows, passages)

    def _questions(
        self, passages: Sequence[DocumentPassage], wanted: list[tuple[int, int, Aim]], seen: set[tuple[str, str]]
    ) -> Iterator[tuple[int, Aim, str]]:
        requests = [Request(question_chat(passages[index], aim), number) for index, number, aim in wanted]
        for (index, _, aim), written in zip(wanted, self._ask(requests, TEMPERATURE, QUESTION_TOKENS), strict=True):
            question = tidy_question(written)
            fault = written.trouble if not question and written.trouble else question_fault(question, passages[index])
            key = (passages[index].topic, canonical(question))
            if fault or key in seen:
                self.refused[fault or "repeated"] += 1
            else:
                seen.add(key)
                yield index, aim, question

    def _answerable(
        self, passages: Sequence[DocumentPassage], asked: list[tuple[int, Aim, str]]
    ) -> Iterator[tuple[int, Aim, Evidence]]:
        found = find_evidence([(question, aim, passages[index]) for index, aim, question in asked], self.reader)
        for (index, aim, _), evidence in zip(asked, found, strict=True):
            if evidence is None:
                self.refused["unanswerable"] += 1
            else:
                yield index, aim, evidence

    def _answered(self, asked: list[tuple[int, Aim, Evidence]]) -> list[WrittenRow]:
        found = [evidence for _, _, evidence in asked]
        questions = [self_contained(each.question, each.passage) for each in found]
        requests = [
            Request(with_context([{"role": "user", "content": question}], each.passage.text))
            for question, each in zip(questions, found, strict=True)
        ]
        answers = list(map(tidy_answer, self._ask(requests, 0.0, ANSWER_TOKENS)))
        faults = [
            answer_fault(question, answer, each.passage) or (None if each.agrees_with(answer) else "other_answer")
            for question, answer, each in zip(questions, answers, found, strict=True)
        ]
        if self.checker is not None:
            places = [place for place, fault in enumerate(faults) if fault is None]
            follows = supported([(answers[place], found[place].passage) for place in places], self.checker)
            for place, is_supported in zip(places, follows, strict=True):
                faults[place] = None if is_supported else "unsupported"
        rows = []
        for (index, aim, evidence), question, written, fault in zip(asked, questions, answers, faults, strict=True):
            answer = evidence.quotation(aim) if fault else written
            if answer is None:
                self.refused[fault or ""] += 1
                continue
            # A quoted sentence has all of its facts, so the reader decides which of them the question asks for.
            is_asked = aim.is_fact and states(evidence.span or answer, aim.part) and not states(question, aim.part)
            rows.append(WrittenRow(index, question, answer, evidence.sentence, aim.part if is_asked else None))
        return rows

    def _ask(self, requests: list[Request], temperature: float, limit: int) -> list[Completion]:
        if not requests:
            return []
        limit = limit * self._token_factor + self.extra_tokens
        return self.generate(requests, temperature=temperature, max_new_tokens=limit, seed=0)


def _with_headings(rows: list[WrittenRow], passages: Sequence[DocumentPassage]) -> list[WrittenRow]:
    """Puts its section's headings before each question that another section would answer otherwise.

    That is so if both sections have the question, or a sentence that differs only in its names and numbers.
    """

    def keys(row: WrittenRow) -> list[str]:
        facts = content_words(" ".join(invented_facts("", row.sentence)))
        form = " ".join(word for word in content_words(row.sentence) if word not in facts)
        return [key for key in (canonical(row.question), form) if key]

    alike: dict[str, set[int]] = defaultdict(set)
    for row in rows:
        for key in keys(row):
            alike[key].add(row.passage)
    shared = {
        key: set.intersection(*({passages[index].title, *passages[index].headings} for index in indices))
        for key, indices in alike.items()
    }
    named = []
    for row in rows:
        passage, asked = passages[row.passage], set(content_words(row.question))
        headings = [
            heading
            for heading in (passage.title, *passage.headings)
            if any(heading not in shared[key] for key in keys(row))
            if not asked.issuperset(content_words(heading) or [heading]) and not row.question.startswith(heading)
        ]
        bare = row.question.removeprefix(f"{passage.title}: ")
        title = [passage.title] if bare != row.question else []
        named.append(replace(row, question=": ".join([*title, *headings, bare])))
    return named


def question_chat(passage: DocumentPassage, aim: Aim) -> Messages:
    """Returns the chat that asks for one question about a part of a passage, after three examples."""

    def request(text: str, aim: Aim) -> dict[str, str]:
        task = f'Write one self-contained question about this sentence. Its answer is: "{aim.part}"'
        language = f"\nWrite it in {name}." if (name := language_name(language_of(text))) else ""
        return {"role": "user", "content": f"Text: {text}\n\nSentence: {aim.sentence}\n{task}{language}"}

    chat: Messages = []
    for text, example, question in _EXAMPLES:
        chat += [request(text, example), {"role": "assistant", "content": question}]
    return [*chat, request(passage.text, aim)]
