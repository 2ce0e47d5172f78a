"""What every model is asked in an evaluation.

Open questions, which have no one right answer, are the shipped general prompts or a JSONL file (`eval.open`):

| a line has | |
|---|---|
| `prompt`, perhaps `reference` and `category` | one turn |
| `turns`, a list of one or two texts; perhaps `reference`, a list of texts, and `category` | MT-Bench's own form |

Other fields (`question_id`) are passed over.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from raft_ray.config import Config, DataConfig, Teaches
from raft_ray.config.method import BUILTIN
from raft_ray.data import Row, RowTable
from raft_ray.data.chats.messages import Messages, checked
from raft_ray.data.files.readers import read_all
from raft_ray.data.general import general_prompts
from raft_ray.data.taught_rows import TaughtRow, as_rows
from raft_ray.errors import DataError
from raft_ray.evaluate.answers import Answers
from raft_ray.evaluate.facts_kept import FactSet
from raft_ray.evaluate.ifeval import IfevalPrompt, load_prompts
from raft_ray.evaluate.subset import subset
from raft_ray.evaluate.table_questions import is_reworded, original_rows
from raft_ray.storage.files import home
from raft_ray.storage.json_files import Unusable

KINDS = ("ifeval", "general", "domain", "open")
"""The kinds of questions with generated answers. Each has a field in `Questions` and a key
`eval.KIND_max_new_tokens`."""
RECALL = "recall"
"""The kind of the training rows that are asked as written. They have the token limit of the domain's questions."""
UNANSWERABLE = "unanswerable"
"""The kind of the test questions that a model should decline."""
EARLIER = "earlier"
OPEN_BOOK = "open book"
TABLE_GROUP = "table"
"""The group of the questions that are rows of the user's data."""
MOST_TURNS = 2
RECALLED_ROWS = 30
"""The rows that are asked as written beside a user's test. They are enough to show that a table was not learned."""
MAX_TABLE_ROWS = 10_000
"""A larger table is not searched for the nearest row, since embedding it would take too long."""


@dataclass(frozen=True)
class OpenQuestion:
    """An open-ended question, whose turns are asked one after the other in the same chat."""

    turns: tuple[str, ...]
    """The user's one or two messages."""
    references: tuple[str | None, ...]
    """The reference answer for each turn, or None if the file gives none."""
    category: str | None = None


def chat_of(question: OpenQuestion, answers: Sequence[str]) -> Messages:
    """Returns the messages of a multi-turn question: the turns with their `answers` so far, then the next user turn."""
    chat: Messages = []
    for turn, answer in zip(question.turns, answers, strict=False):
        chat += [{"role": "user", "content": turn}, {"role": "assistant", "content": answer}]
    return [*chat, {"role": "user", "content": question.turns[len(answers)]}]


@dataclass(frozen=True)
class Questions:
    """The questions that every model is evaluated on: domain, IFEval, general and open-ended."""

    domain: list[Row]
    """The answerable test questions."""
    ifeval: list[IfevalPrompt]
    general: list[str]
    open: list[OpenQuestion] = field(default_factory=list)
    earlier: list[Row] = field(default_factory=list)
    """The test questions of the runs that this one continues (`run.earlier`)."""
    recall: list[Row] = field(default_factory=list)
    """Memorised rows as they are written, unless the domain's questions are these very rows."""
    unanswerable: list[Row] = field(default_factory=list)
    table: list[Row] = field(default_factory=list)
    """The rows of knowledge that were taught, which a model may recite and in which search looks for answers."""
    search_grades: list[bool] = field(default_factory=list)
    """Whether search for the nearest row answers each test question, once that is known."""
    earlier_answers: Answers = field(default_factory=dict)
    """The earlier run's own answers to `earlier`, once they are known."""
    facts: Mapping[str, FactSet] = field(default_factory=dict)
    """The facts that the base knows, by their kind, once they are found."""
    least_limit: int = 0
    """The token limit of the domain's answers that earlier models have needed."""
    for_base: bool = False
    during_training: bool = False

    @property
    def has_contexts(self) -> bool:
        """Whether there are domain questions, and each has a context with which the base can answer it.

        A question for a training row is graded by the row's whole answer, which the base cannot be expected to give.
        """
        return bool(self.domain) and all(row.teacher_context for row in self.domain) and not original_rows(self.domain)

    @property
    def choices(self) -> bool:
        """Whether there are domain test questions and all of them are multiple-choice."""
        return bool(self.domain) and all(row.choices is not None for row in self.domain)

    @property
    def are_trained(self) -> bool:
        """Whether the domain's questions are training rows as they are written, because none has another wording."""
        return not self.recall and bool(original_rows(self.domain))


def load_questions(config: Config, test_rows: list[Row] | None) -> Questions:
    """Loads the evaluation questions, drawing seeded subsets of the sizes that the `eval` settings give.

    Raises `ConfigError` or `DataError` before anything starts.
    """
    asked, seed = config.eval, config.run.seed
    answerable = [row for row in test_rows or [] if not row.is_unanswerable]
    unanswerable = [row for row in test_rows or [] if row.is_unanswerable]
    reworded = list(filter(is_reworded, answerable))
    return Questions(
        [row for rows in by_domain(reworded or answerable).values() for row in subset(rows, asked.domain_rows, seed)],
        load_prompts(asked.ifeval_rows, seed),
        subset(general_prompts(asked.general), asked.general_rows, seed),
        subset(load_open_questions(asked.open), asked.open_rows, seed) if asked.open is not None else [],
        recall=subset(original_rows(answerable), asked.domain_rows, seed) if reworded else [],
        unanswerable=subset(unanswerable, asked.domain_rows, seed),
    )


def by_domain(rows: Iterable[Row]) -> dict[str, list[Row]]:
    """Groups rows by the name of their domain, which is empty for a run that names none."""
    found: dict[str, list[Row]] = {}
    for row in rows:
        found.setdefault(row.domain, []).append(row)
    return found


def taught_table(config: DataConfig, train: RowTable | None, earlier: Sequence[TaughtRow]) -> list[Row]:
    """Returns the rows for `Questions.table`, which is empty for a skill and beyond `MAX_TABLE_ROWS`."""
    if config.teaches is Teaches.knowledge and train and len(train) + len(earlier) <= MAX_TABLE_ROWS:
        return [*train, *as_rows(earlier)]
    return []


def with_table(config: Config, asked: Questions, train: RowTable | None, earlier: Sequence[TaughtRow]) -> Questions:
    """Adds the rows of a memorised table to `asked`. Beside a user's own test, some are also asked as they are written.

    A low score on that test does not tell hard questions from a table that was never learned.
    """
    asked = replace(asked, table=taught_table(config.data, train, earlier))
    has_own_test = asked.domain and not (original_rows(asked.domain) or asked.choices)
    if config.data.teaches is not Teaches.knowledge or not train or not has_own_test:
        return asked
    rows = [row for row in train.sample(RECALLED_ROWS) if not row.is_unanswerable]
    return replace(asked, recall=subset(rows, config.eval.domain_rows, config.run.seed))


def asked_questions(config: Config, questions: Questions) -> dict[str, set[str]]:
    """Returns the evaluation chats as strings, by source name, for detecting overlap with training data."""

    def chats(prompts: Iterable[str]) -> set[str]:
        return {str([{"role": "user", "content": prompt}]) for prompt in prompts}

    return {
        f"data.test={config.data.test}": {str(row.messages) for row in questions.domain},
        "eval.general": chats(questions.general),
        "IFEval": chats(one.prompt for one in questions.ifeval),
        f"eval.open={config.eval.open}": chats(one.turns[0] for one in questions.open),
    }


def load_open_questions(path: str) -> list[OpenQuestion]:
    """Returns the questions of the file `path` (`eval.open`) in its order, or the shipped ones for `builtin`.

    Raises:
        DataError: with the file and line, if the file is unreadable or empty, or has a line that is no question.
    """
    if path == BUILTIN:
        return [OpenQuestion((prompt,), (None,)) for prompt in general_prompts()]
    where = f"eval.open={path}"
    file = home(path)
    if not file.is_file():
        raise DataError(f"{where}: no such file; name a JSONL file with `prompt` or `turns` fields")
    needs = 'a line is {"prompt": "..."}, perhaps with a `reference`, or {"turns": ["...", "..."]}'
    questions = list(read_all(file, where, _question, needs))
    if not questions:
        raise DataError(f"{where}: no questions in it; a line is an object with `prompt` or `turns`")
    return questions


def _question(record: dict[str, Any]) -> OpenQuestion:
    if ("prompt" in record) == ("turns" in record):
        both = "both `prompt` and `turns`" if "prompt" in record else "neither `prompt` nor `turns`"
        raise Unusable(f"it has {both}")
    key = "prompt" if "prompt" in record else "turns"
    turns, references = record[key], record.get("reference")
    if key == "prompt":
        turns, references = [turns], [references]
    if not isinstance(turns, list) or not 1 <= len(turns) <= MOST_TURNS:
        raise Unusable(f"its `turns` is no list of 1 to {MOST_TURNS} texts")
    if not isinstance(references, list | None) or len(references or []) > len(turns):
        raise Unusable("its `reference` is no list of at most one text per turn")
    told = [_optional(one, "its `reference`") for one in references or []] + [None] * len(turns)
    category = _optional(record.get("category"), "its `category`")
    return OpenQuestion(tuple(checked(turn, f"its `{key}`") for turn in turns), tuple(told[: len(turns)]), category)


def _optional(text: Any, what: str) -> str | None:
    """Validates an optional text field, and returns None if it is missing or blank."""
    return None if text is None or not str(text).strip() else checked(text, what)
