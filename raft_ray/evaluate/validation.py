"""The questions that are asked while a method trains (`eval.every`), and what the answers to them say.

```
 rows held out, or eval.validation ──> domain ──┐
 eval.general ───────────────────────> general ─┼─> ValidationSet ─parts─> rollout actors ─answers─> measure ──> line
 IFEval (a slice) ───────────────────> ifeval ──┘                                    drift (the learner's) ──────┘
```

Scores are those of the evaluation at the end (`domain`, `ifeval`, `answers`, `drift`), of greedy answers. With
`eval.best_by=loss`, no domain question is answered: the learners compute the loss of the gold answers instead.
"""

from __future__ import annotations

import random
from bisect import bisect
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from statistics import fmean
from typing import TYPE_CHECKING, Any

from raft_ray.config import BestBy, Config, DomainMetric, EvalConfig, Keep, Teaches
from raft_ray.data import Row, RowTable, length_check, with_source
from raft_ray.data.general import general_prompts
from raft_ray.data.rows import MAX_VERBATIM_WORDS, CountTokens, too_long_to_match
from raft_ray.data.run_tables import RunTables
from raft_ray.errors import ConfigError, DataError
from raft_ray.evaluate import ifeval
from raft_ray.evaluate.answer_loss import answer_pairs
from raft_ray.evaluate.answers import Answer, answer_lengths, truncated_shares
from raft_ray.evaluate.domain_grader import ResponseGrader, text_score_for
from raft_ray.evaluate.grading import matched_literally
from raft_ray.evaluate.questions import Questions
from raft_ray.evaluate.subset import subset
from raft_ray.evaluate.table_questions import hold_out
from raft_ray.generation.requests import VALIDATION_BATCH_SIZE, SampledTokens
from raft_ray.matching.options import Options, options_of

if TYPE_CHECKING:
    from raft_ray.models.chat import Chat
    from raft_ray.models.head import Pair

IFEVAL = "eval.validation_ifeval_rows"
BRIEF_PROMPTS = 8
BRIEF_TOKENS = 16
"""Beside a validation by loss, drift is measured on this many tokens of the answers to `BRIEF_PROMPTS` prompts."""


@dataclass(frozen=True)
class Question:
    """A tokenized validation question, with the data needed to grade its generated answer."""

    kind: str
    """`domain`, `general` or `ifeval`."""
    prompt: list[int]
    """Token ids."""
    limit: int
    """Tokens of the answer at most."""
    answers: list[str] = field(default_factory=list)
    """The accepted answers of a domain question."""
    options: Options | None = None
    ifeval: ifeval.IfevalPrompt | None = None
    grader: ResponseGrader = field(default_factory=ResponseGrader)

    def correct(self, text: str, *, is_cut: bool = False) -> bool:
        """Whether a domain question is answered right, or IFEval's prompt followed strictly."""
        if self.ifeval:
            return ifeval.accuracies([self.ifeval], [text])["correct"][0]
        return bool(self.answers) and self.grader(Answer(text, truncated=is_cut), self.answers, self.options)

    def graded(self, text: str, tokens: SampledTokens) -> Answer:
        """Returns the answer that an engine has written, with its grade and its partial credit."""
        answer = Answer(text, tokens.token_ids, tokens.truncated)
        is_correct = self.correct(text, is_cut=tokens.truncated)
        return replace(answer, correct=is_correct, text_value=self.grader.text_value(answer, self.answers))


@dataclass(frozen=True)
class ValidationSet:
    """The questions on which a model is evaluated during training, those with the longest answers first."""

    questions: list[Question]
    metric: DomainMetric
    context: int
    gold: list[Pair] = field(default_factory=list)
    """The token ids of the prompts and gold answers whose loss is measured, in place of domain questions."""
    may_keep_original: bool = False
    """Whether the original weights can become the model. A baseline shows what its method does, however bad that is."""

    def parts(self) -> list[list[int]]:
        """Returns the indices of the questions that fit the context, in one batch per engine call."""
        asked = [index for index, question in enumerate(self.questions) if len(question.prompt) < self.context]
        return [asked[start : start + VALIDATION_BATCH_SIZE] for start in range(0, len(asked), VALIDATION_BATCH_SIZE)]

    def general_pairs(self, answers: Mapping[int, Answer]) -> list[tuple[list[int], list[int]]]:
        """Prompt ids and response ids of the general questions that were answered."""
        pairs = ((one.prompt, answers[index].token_ids) for index, one in self._of("general") if index in answers)
        return [(prompt, response) for prompt, response in pairs if response]

    def measure(self, answers: Mapping[int, Answer]) -> dict[str, Any]:
        """Computes the validation metrics for `evaluations.jsonl` from `answers`, which are keyed by question index."""
        kinds = ("domain", "ifeval", "general")
        given = {kind: [answers.get(index, Answer()) for index, _ in self._of(kind)] for kind in kinds}
        if self.gold:
            return {
                **dict.fromkeys(("accuracy", "ifeval", "words")),
                "metric": "loss",
                "truncated": {},
                "n": {"domain": len(self.gold), "ifeval": 0, "general": len(given["general"])},
                "too_long": len(self.questions) - len(answers),
            }
        grader = self._of("domain")[0][1].grader
        scores = [one.text_value if grader.text_score else float(one.correct) for one in given["domain"]]
        return {
            "accuracy": fmean(one.correct for one in given["domain"]),
            "metric": grader.rules.metric.value,
            **({"text_metric": grader.text_score.value, "text_score": fmean(scores)} if grader.text_score else {}),
            **({"scores": scores} if self.may_keep_original else {}),
            "ifeval": fmean(one.correct for one in given["ifeval"]) if given["ifeval"] else None,
            "words": answer_lengths(given["general"])["words_mean"],
            "truncated": truncated_shares(given),
            "n": {kind: len(found) for kind, found in given.items()},
            "too_long": len(self.questions) - len(answers),
        }

    def _of(self, kind: str) -> list[tuple[int, Question]]:
        return [(index, one) for index, one in enumerate(self.questions) if one.kind == kind]


def make_validation_set(
    config: Config, chat: Chat, context: int, rows: Sequence[Row], table: Sequence[Row] = ()
) -> ValidationSet:
    """Tokenizes the questions for evaluations during training: `rows`, IFEval prompts and general prompts.

    `table` holds the rows that a response may recite (`taught_table`). Raises `ConfigError` or `DataError` if the
    questions cannot be loaded.
    """
    asked, seed = config.eval, config.run.seed
    prompts = subset(general_prompts(asked.general), asked.general_rows, seed)
    is_by_loss = asked.best_by is BestBy.loss
    instructions = [] if is_by_loss else ifeval.load_prompts(asked.validation_ifeval_rows, seed, IFEVAL)
    questions = _tokenised(
        config, chat, Questions([] if is_by_loss else list(rows), instructions, prompts, table=list(table))
    )
    general = [question for question in questions if question.kind == "general"]
    if not (fitting := [question for question in general if len(question.prompt) < context]):
        raise DataError(f"eval.general: no prompt leaves room for an answer in a context of {context}; name others")
    if is_by_loss:
        if asked.max_drift is None:
            general = [replace(one, limit=min(one.limit, BRIEF_TOKENS)) for one in subset(fitting, BRIEF_PROMPTS, seed)]
        if not (gold := answer_pairs(rows, chat, context)):
            raise DataError(
                f"eval.validation: no row leaves room for its answer in a context of {context}; name others"
            )
        return ValidationSet(general, asked.domain_metric, context, gold)
    return ValidationSet(questions, asked.domain_metric, context)


def _tokenised(config: Config, chat: Chat, asked: Questions) -> list[Question]:
    """Returns the questions with the chats, limits, order and grader that the final evaluation gives them."""
    grader = ResponseGrader.of(config, asked) if asked.domain else ResponseGrader()
    options, questions = options_of(asked.domain), []
    for key, limit in asked.token_limits(replace(config.eval, ifeval_samples=1)).items():
        question = Question(key.kind, chat.prompt(asked.chat(key, [])), limit)
        if key.kind == "ifeval":
            question = replace(question, ifeval=asked.ifeval[key.question])
        elif key.kind == "domain":
            answers = asked.domain[key.question].answers
            question = replace(question, answers=answers, options=options[key.question], grader=grader)
        questions.append(question)
    return questions


def check_matchable(asked: EvalConfig, rows: Sequence[Row]) -> str | None:
    """Returns a warning if at least half of the validation answers are too long to be matched word for word.

    Answers that have a text score are not judged by such a match.

    Raises:
        ConfigError: instead, if validation accuracy selects the weights. It would stay at 0, and the earliest, least
            trained weights would win the tie.
    """
    long = too_long_to_match(matched_literally(asked, rows))
    if 2 * long < len(rows) or text_score_for(asked, rows):
        return None
    said = (
        f"{long:,} of {len(rows):,} validation answers have more than {MAX_VERBATIM_WORDS} words, and a response "
        "that does not hold them word for word counts as wrong; name rows with short `answers` in eval.validation"
    )
    if asked.keep is Keep.best:
        raise ConfigError(f"eval.keep=best: {said}, or set eval.keep=last")
    if asked.patience is not None:
        raise ConfigError(f"eval.patience={asked.patience}: {said}, or set eval.patience=null")
    return f"eval.every={asked.every}: {said}"


def validation_rows(
    config: Config,
    train: RowTable,
    count_tokens: CountTokens,
    test: Iterable[Row] = (),
    tables: RunTables | None = None,
) -> tuple[RowTable, list[Row]]:
    """Returns the training rows and the validation rows, which come from `eval.validation` or are held out.

    Held-out rows are drawn with `run.seed`, or like the test questions if the table teaches a skill. All training rows
    with the same questions are removed, and the rest are renumbered.

    Raises:
        ConfigError, DataError: if there are too few rows, a row of `eval.validation` is a `test` question, or another
            input of the evaluations is missing.
    """
    asked, seed = config.eval, config.run.seed
    if asked.best_by is BestBy.accuracy:
        ifeval.load_prompts(asked.validation_ifeval_rows, seed, IFEVAL)
    general_prompts(asked.general)
    if asked.validation is None:
        if config.data.teaches is Teaches.skill:
            rest, held = hold_out(train, config.data, asked.validation_rows)
            if held:
                return rest, held
        held, alike = _held_out(config, train)
        if 2 * len(alike) > len(train):
            repeats = ", with those that repeat its questions" if len(alike) > len(held) else ""
            raise ConfigError(
                f"eval.validation_rows={asked.validation_rows}: would hold out more than half of the {len(train)} "
                f"training rows{repeats}; lower it, or name other rows in eval.validation (for facts, which cannot be "
                "known untrained: reworded questions)"
            )
        return train.without(alike), held
    where = f"eval.validation={asked.validation}"
    refuse_long, reported = length_check(config.data, count_tokens), {str(row.messages) for row in test}

    def check(row: Row) -> None:
        refuse_long(row)
        if row.is_unanswerable:
            raise DataError("has no answer, and only data.test may have questions to decline")
        if str(row.messages) in reported:
            raise DataError("a test question (data.test), which must not choose a model")

    try:
        rows = (tables or RunTables()).read(config, "validation", check)
    except DataError as error:
        raise DataError(str(error).replace(f"data.test={asked.validation}", where, 1)) from error
    train.bad += with_source(rows.bad, asked.validation)
    return train, subset(list(rows), asked.validation_rows, seed)


def _held_out(config: Config, train: RowTable) -> tuple[list[Row], set[int]]:
    """Draws random training chats for validation, until their turns number `eval.validation_rows`.

    Returns those turns, and the indices of the rows to remove from training: those of every chat that repeats a drawn
    one. Chats that only open alike, as with "Hi", stay.
    """
    starts, wanted = train.chat_starts(config.data), config.eval.validation_rows

    def turns(chat: int) -> range:
        return range(starts[chat], starts[chat + 1] if chat + 1 < len(starts) else len(train))

    chosen: list[int] = []
    whole_chats = set()
    for chat in random.Random(f"validation {config.run.seed}").sample(range(len(starts)), min(wanted, len(starts))):
        if len(chosen) < wanted:
            chosen += turns(chat)
            whole_chats.add(str(train[chosen[-1]].messages))
    repeating = {bisect(starts, index) - 1 for index, chat in enumerate(train.chats()) if str(chat) in whole_chats}
    return [train[index] for index in sorted(chosen)], {index for chat in repeating for index in turns(chat)}
