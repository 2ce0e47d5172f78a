"""What every model is asked in an evaluation.

Open questions, which have no one right answer, are read from a JSONL file of the user (`eval.open`):

| a line has | |
|---|---|
| `prompt`, perhaps `reference` and `category` | one turn |
| `turns`, a list of one or two texts; perhaps `reference`, a list of texts, and `category` | MT-Bench's own form |

Other fields (`question_id`) are passed over.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from raft_ray.config import Config, DataConfig, EvalConfig, Teaches
from raft_ray.data import Row, RowTable
from raft_ray.data.chats.messages import Messages, checked
from raft_ray.data.files.readers import read_all
from raft_ray.data.general import general_prompts
from raft_ray.data.taught_rows import TaughtRow, as_rows
from raft_ray.errors import DataError
from raft_ray.evaluate.ifeval import IfevalPrompt, load_prompts
from raft_ray.evaluate.mmlu import Mmlu, load_mmlu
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
UNANSWERABLE_TOKENS = 64
"""Their token limit without thinking, since a response's first sentence shows whether it declines."""
ROW_KINDS = ("domain", RECALL, UNANSWERABLE)
"""The kinds of questions that are rows of the user's data."""
MOST_TURNS = 2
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


class AnswerId(NamedTuple):
    """Identifies one of a model's answers by question kind, question index, turn and sample."""

    kind: str
    question: int
    turn: int
    sample: int


@dataclass(frozen=True)
class Questions:
    """The questions that every model is evaluated on: domain, IFEval, general, MMLU and open-ended."""

    domain: list[Row]
    """The answerable test questions."""
    ifeval: list[IfevalPrompt]
    general: list[str]
    mmlu: Mmlu | None = None
    open: list[OpenQuestion] = field(default_factory=list)
    earlier: list[Row] = field(default_factory=list)
    """The test questions of the runs that this one continues (`run.earlier`)."""
    recall: list[Row] = field(default_factory=list)
    """The training rows as they are written, if the domain's questions are new wordings of them."""
    unanswerable: list[Row] = field(default_factory=list)
    table: list[Row] = field(default_factory=list)
    """The rows of knowledge that were taught, which a model may recite and in which search looks for answers."""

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

    def token_limits(self, limits: EvalConfig, *, thinking: bool = False) -> dict[AnswerId, int]:
        """Returns the token limit of every answer to generate, in generation order.

        First turns precede second turns, which need their answers. Sampled answers are grouped, since an engine call
        has one temperature. Long answers come first, so that a batch has similar lengths.
        """
        found = {
            AnswerId(kind, index, turn, sample): getattr(limits, f"{kind}_max_new_tokens")
            for kind in KINDS
            for index, question in enumerate(getattr(self, kind))
            for turn in range(len(question.turns) if kind == "open" else 1)
            for sample in range(limits.ifeval_samples if kind == "ifeval" else 1)
        }
        found |= {AnswerId(RECALL, index, 0, 0): limits.domain_max_new_tokens for index in range(len(self.recall))}
        brief = limits.domain_max_new_tokens if thinking else min(limits.domain_max_new_tokens, UNANSWERABLE_TOKENS)
        found |= {AnswerId(UNANSWERABLE, index, 0, 0): brief for index in range(len(self.unanswerable))}
        return dict(sorted(found.items(), key=lambda item: (item[0].turn, sampled(item[0], limits), -item[1])))

    def chat(self, place: AnswerId, before: list[str]) -> Messages:
        """Returns the prompt messages for the question that `place` identifies.

        `before` holds the model's answers to the earlier turns of a multi-turn question.
        """
        question = getattr(self, place.kind)[place.question]
        if place.kind in ROW_KINDS:
            return question.messages
        if place.kind == "open":
            return chat_of(question, before)
        return [{"role": "user", "content": question if place.kind == "general" else question.prompt}]


def sampled(place: AnswerId, limits: EvalConfig) -> bool:
    """Returns whether the answer that `place` identifies is one of several random samples for an IFEval prompt."""
    return place.kind == "ifeval" and limits.ifeval_samples > 1


def load_questions(config: Config, test_rows: list[Row] | None) -> Questions:
    """Loads the evaluation questions, drawing seeded subsets of the sizes that the `eval` settings give.

    Raises `ConfigError` or `DataError` before anything starts.
    """
    asked, seed = config.eval, config.run.seed
    answerable = [row for row in test_rows or [] if not row.is_unanswerable]
    unanswerable = [row for row in test_rows or [] if row.is_unanswerable]
    reworded = list(filter(is_reworded, answerable))
    return Questions(
        subset(reworded or answerable, asked.domain_rows, seed),
        load_prompts(asked.ifeval_rows, seed),
        subset(general_prompts(asked.general), asked.general_rows, seed),
        load_mmlu(asked.mmlu, asked.mmlu_rows, seed, asked.mmlu_shots) if asked.mmlu is not None else None,
        subset(load_open_questions(asked.open), asked.open_rows, seed) if asked.open is not None else [],
        recall=subset(original_rows(answerable), asked.domain_rows, seed) if reworded else [],
        unanswerable=subset(unanswerable, asked.domain_rows, seed),
    )


def taught_table(config: DataConfig, train: RowTable | None, earlier: Sequence[TaughtRow]) -> list[Row]:
    """Returns the rows for `Questions.table`, which is empty for a skill and beyond `MAX_TABLE_ROWS`."""
    if config.teaches is Teaches.knowledge and train and len(train) + len(earlier) <= MAX_TABLE_ROWS:
        return [*train, *as_rows(earlier)]
    return []


def asked_questions(config: Config, questions: Questions) -> dict[str, set[str]]:
    """Returns the evaluation chats as strings, by source name, for detecting overlap with training data."""
    names = {
        "domain": f"data.test={config.data.test}",
        "general": "eval.general",
        "ifeval": "IFEval",
        "open": f"eval.open={config.eval.open}",
    }
    return {
        name: {str(questions.chat(AnswerId(kind, index, 0, 0), [])) for index in range(len(getattr(questions, kind)))}
        for kind, name in names.items()
    }


def load_open_questions(path: str) -> list[OpenQuestion]:
    """The questions of the file `path` (`eval.open`), in its order. Raises `DataError`, naming file and line, for a
    file that is unreadable or empty, or has a line that is no question."""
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
