"""Turns passages into a table: the writer of messages asks for each of their answers (`excerpts.py`).

    passage ── aims ──> MessageWriter("passage") ──> questions ── evidence ──> rows
                ▲                                                               │
                └───────────────── answers with too few rows ───────────────────┘

No model writes an answer, so no row can state what the document does not. The rows are then trained like any table's.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import batched, islice

from raft_ray.documents.aims import Aim, choose_aims, endless_aims
from raft_ray.documents.evidence import are_answered
from raft_ray.documents.passages import DocumentPassage
from raft_ray.matching.key_facts import canonical, content_words, invented_facts
from raft_ray.matching.languages import language_name, language_of
from raft_ray.matching.sentences import is_question, split_sentences
from raft_ray.models.span_reader import SpanReader
from raft_ray.synthesis.message_writer import MessageWriter, SampleReplies

MIN_ROWS = 3
"""An answer with fewer rows is trained too rarely to be learned."""
FURTHER_ROUNDS = 2
AIMS_PER_MISSING_ROW = 2
_SOURCE = re.compile(
    r"(?i)\b(?:the|this) (?:given |provided )?(?:text|passage|context|excerpt|sentence|document|article|paragraph)\b"
    r"|\b(?:mentioned|described)\b"
    r"|\b(?:(?:im|dem|der|laut) Text|(?:le|du|ce) texte|(?:d?el|[ond]o?) texto|(?:il|[dn]el) testo)\b|文中|本文"
)
"""Words by which a question refers to its passage, which the trained model does not see."""


@dataclass(frozen=True)
class WrittenRow:
    """A question about a passage, and the passage's text that answers it."""

    passage: int
    """The passage's index."""
    question: str
    answer: str


@dataclass
class QuestionWriter:
    """Writes the rows of passages.

    Args:
        per_hundred_words: the questions that are sampled for each 100 words.
        batch: the most requests of one call.
        reader: the model that finds each question's answer in its passage, if one reads the language.
    """

    sample: SampleReplies
    per_hundred_words: int
    batch: int
    reader: SpanReader | None = None
    refused: Counter[str] = field(default_factory=Counter)
    """The number of questions that gave no row, by reason."""

    def write(self, passages: Sequence[DocumentPassage], progress: Callable[[int, int], None]) -> list[WrittenRow]:
        """Returns the rows in the order of the passages and their sentences. No question stands twice in a section."""
        by_language: dict[str, list[int]] = defaultdict(list)
        for index, passage in enumerate(passages):
            by_language[language_of(passage.text)].append(index)
        writers = [
            (MessageWriter(self.sample, language_name(language), passages[own[0]].text), own)
            for language, own in by_language.items()
        ]
        rows: dict[tuple[str, str], WrittenRow] = {}
        done = total = 0
        for further in range(FURTHER_ROUNDS + 1):
            counts = Counter((row.passage, row.answer) for row in rows.values())
            aims = [
                _missing_aims(at, passage, counts, further) if further else choose_aims(passage, self.per_hundred_words)
                for at, passage in enumerate(passages)
            ]
            total += sum(map(len, aims))
            for writer, indices in writers:
                # The requests of a batch share their passages, which an engine reads once.
                for wanted in batched(((at, aim) for at in indices for aim in aims[at]), self.batch, strict=False):
                    progress(done, total)
                    for row in self._rows(writer, passages, wanted, in_context=not further):
                        if rows.setdefault((passages[row.passage].topic, canonical(row.question)), row) is not row:
                            self.refused["repeated"] += 1
                    done += len(wanted)
        progress(total, total)
        taught = [[answer.taught for answer in passage.answers] for passage in passages]
        in_order = sorted(rows.values(), key=lambda row: (row.passage, taught[row.passage].index(row.answer)))
        return _with_headings(in_order, passages)

    def _rows(
        self,
        writer: MessageWriter,
        passages: Sequence[DocumentPassage],
        wanted: Sequence[tuple[int, Aim]],
        *,
        in_context: bool,
    ) -> list[WrittenRow]:
        """Returns the rows for those aims whose questions pass.

        Args:
            in_context: the writer sees the whole passage, and so can name what a pronoun stands for. A small model then
                often asks about another sentence, above all in a story, so further rounds show it the sentence alone.
        """
        entries = []
        for index, aim in wanted:
            text = passages[index].text if in_context else f"{passages[index].topic}\n\n{aim.answer.text}"
            entries.append({"text": text, "sentence": aim.sentence, "part": aim.part})
        asked = []
        for (index, aim), messages in zip(wanted, writer.write("passage", entries), strict=True):
            question = next(filter(is_question, split_sentences("\n".join(messages))), "")
            if fault := _fault(question, passages[index]):
                self.refused[fault] += 1
            else:
                asked.append((index, aim, question))
        answered = are_answered([(question, aim, passages[index]) for index, aim, question in asked], self.reader)
        self.refused.update("unanswered" for is_answered in answered if not is_answered)
        return [
            WrittenRow(index, question, aim.answer.taught)
            for (index, aim, question), is_answered in zip(asked, answered, strict=True)
            if is_answered
        ]


def _missing_aims(index: int, passage: DocumentPassage, rows: Counter[tuple[int, str]], seed: int) -> list[Aim]:
    """Returns further aims at the answers of a passage that have fewer than `MIN_ROWS` rows."""
    return [
        aim
        for answer in passage.answers
        if (missing := MIN_ROWS - rows[index, answer.taught]) > 0
        for aim in islice(endless_aims([answer], passage.title, seed), AIMS_PER_MISSING_ROW * missing)
    ]


def _fault(question: str, passage: DocumentPassage) -> str | None:
    """Returns the reason for which a question is refused by its words alone, or None."""
    if not question:
        return "no_question"
    if any(words.lower() not in passage.text.lower() for words in _SOURCE.findall(question)):
        return "mentions_text"
    return "invented" if invented_facts(passage.text, question) else None


def _with_headings(rows: list[WrittenRow], passages: Sequence[DocumentPassage]) -> list[WrittenRow]:
    """Puts its section's headings before each question that another section would answer otherwise.

    That is so if both sections have the question, or a sentence that differs only in its names and numbers.
    """

    def keys(row: WrittenRow) -> list[str]:
        facts = content_words(" ".join(invented_facts("", row.answer)))
        form = " ".join(word for word in content_words(row.answer) if word not in facts)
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
        named.append(replace(row, question=": ".join([*headings, row.question])))
    return named
