"""The questions that are asked while a method trains (`eval.every`), and the line that their scores make.

Validation runs the probes of the final evaluation (`raft_ray.evaluate.probing`), with greedy answers, on the validation
rows, the general prompts and a slice of IFEval. With `eval.best_by=loss`, only a few general prompts are answered, and
the learners compute the loss of the gold answers.
"""

from __future__ import annotations

import random
from bisect import bisect
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from statistics import fmean
from typing import TYPE_CHECKING, Any

from raft_ray.config import BestBy, Config, EvalConfig, Keep, Teaches
from raft_ray.data import Row, RowTable, length_check, with_source
from raft_ray.data.general import general_prompts
from raft_ray.data.rows import MAX_VERBATIM_WORDS, CountTokens, too_long_to_match
from raft_ray.data.run_tables import RunTables
from raft_ray.errors import ConfigError, DataError
from raft_ray.evaluate import ifeval
from raft_ray.evaluate.answer_loss import answer_pairs
from raft_ray.evaluate.answers import answered_pairs, answers_to
from raft_ray.evaluate.domain_grader import text_score_for
from raft_ray.evaluate.grading import matched_literally
from raft_ray.evaluate.probes.domain_probe import DomainProbe
from raft_ray.evaluate.probing import Probe, ProbeRun, make_probes
from raft_ray.evaluate.questions import KINDS, Questions
from raft_ray.evaluate.subset import subset
from raft_ray.evaluate.table_questions import hold_out

if TYPE_CHECKING:
    from raft_ray.models.chat import Chat
    from raft_ray.models.head import Pair

IFEVAL = "eval.validation_ifeval_rows"
BATCH_SIZE = 32
"""The questions of a call. It is the same for any number of engines, since it decides how numbers are rounded."""
_KINDS = ("domain", "ifeval", "general")
BRIEF_PROMPTS = 8
BRIEF_TOKENS = 16
"""Beside a validation by loss, drift is measured on this many tokens of the answers to `BRIEF_PROMPTS` prompts."""


@dataclass(frozen=True)
class ValidationSet:
    """The questions on which a model is evaluated during training. The trainer sees only its methods and `gold`."""

    probes: list[Probe]
    inputs: dict[str, Any]
    """All that the evaluations of one training must share."""
    gold: list[Pair] = field(default_factory=list)
    """The token ids of the prompts and gold answers whose loss is measured, in place of domain questions."""
    may_keep_original: bool = False
    """Whether the original weights can become the model. A baseline shows what its method does, however bad that is."""

    def begin(self, least_limit: int = 0) -> ProbeRun:
        """Starts the evaluation of some weights, whose domain answers get the room that earlier ones have needed."""
        probes = [
            replace(probe, asked=replace(probe.asked, least_limit=least_limit))
            if isinstance(probe, DomainProbe)
            else probe
            for probe in self.probes
        ]
        return ProbeRun(probes, BATCH_SIZE, mixes_groups=True)

    def general_pairs(self, run: ProbeRun) -> list[Pair]:
        """Returns the prompt ids and response ids of the general questions that were answered."""
        return answered_pairs(run.answers, "general")

    def figures(self, run: ProbeRun) -> dict[str, Any]:
        """Returns the figures of a complete run for `evaluations.jsonl`."""
        assert run.scores is not None
        scores, counts = run.scores, {kind: len(answers_to(run.answers, kind)) for kind in _KINDS}
        found: dict[str, Any] = dict.fromkeys(("accuracy", "ifeval", "words")) | {"metric": "loss", "truncated": {}}
        found |= {"n": counts | {"domain": counts["domain"] or len(self.gold)}}
        found |= {"too_long": sum(not answer.token_ids for answer in run.answers.values())}
        if domain := next((probe for probe in self.probes if isinstance(probe, DomainProbe)), None):
            metric, text_score = domain.grader.metric.value, domain.grader.text_score
            grades = list(map(float, scores["domain"][metric]))
            found |= {"accuracy": fmean(grades), "metric": metric, "words": scores["length"]["words_mean"]}
            found |= {key: scores[key] for key in ("truncated", "token_limit")}
            if text_score:
                grades = scores["text"][text_score.value]["scores"]
                found |= {"text_metric": text_score.value, "text_score": fmean(grades)}
            if self.may_keep_original:
                found["scores"] = grades
        if "ifeval" in scores:
            found["ifeval"] = scores["ifeval"]["prompt_strict"]
        return found | {measure.name: measure.value(scores) for probe in self.probes for measure in probe.measures}


def make_validation_set(
    config: Config, chat: Chat, context: int, rows: Sequence[Row], table: Sequence[Row] = ()
) -> ValidationSet:
    """Makes the probes for evaluations during training, on `rows`, IFEval prompts and general prompts.

    `table` holds the rows that a response may recite (`taught_table`). Raises `ConfigError` or `DataError` if the
    questions cannot be loaded.
    """
    limits, seed = replace(config.eval, ifeval_samples=1), config.run.seed
    prompts = subset(general_prompts(limits.general), limits.general_rows, seed)
    fitting = [text for text in prompts if len(chat.prompt([{"role": "user", "content": text}])) < context]
    if not fitting:
        raise DataError(f"eval.general: no prompt leaves room for an answer in a context of {context}; name others")
    gold: list[Pair] = []
    if limits.best_by is BestBy.loss:
        if limits.max_drift is None:
            prompts = subset(fitting, BRIEF_PROMPTS, seed)
            limits.general_max_new_tokens = min(limits.general_max_new_tokens, BRIEF_TOKENS)
        if not (gold := answer_pairs(rows, chat, context)):
            raise DataError(
                f"eval.validation: no row leaves room for its answer in a context of {context}; name others"
            )
        asked = Questions([], [], prompts, during_training=True)
    else:
        instructions = ifeval.load_prompts(limits.validation_ifeval_rows, seed, IFEVAL)
        asked = Questions(list(rows), instructions, prompts, table=list(table), during_training=True)
    probes = make_probes(replace(config, eval=limits), asked, chat)
    inputs = {"questions": _described(probes, asked, chat), "measure": gold or limits.domain_metric, "context": context}
    return ValidationSet(probes, inputs, gold)


def _described(probes: Sequence[Probe], asked: Questions, chat: Chat) -> list[list[Any]]:
    """Returns the kind, prompt, limit and right answers of each question that can decide about the weights."""
    questions = {key: one for probe in probes for key, one in probe.questions({}).items() if key.kind in _KINDS}
    return [
        [
            key.kind,
            chat.prompt(questions[key].chat),
            questions[key].limit,
            asked.domain[key.question].answers if key.kind == "domain" else [],
            asked.ifeval[key.question].key if key.kind == "ifeval" else None,
        ]
        for key in sorted(questions, key=lambda key: (-questions[key].limit, KINDS.index(key.kind), key))
    ]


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
        if not held:
            raise ConfigError(
                f"eval.every={asked.every}: too few rows have an answer; name questions in eval.validation"
            )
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
        if len(chosen) < wanted and not train[starts[chat]].is_unanswerable:
            chosen += turns(chat)
            whole_chats.add(str(train[chosen[-1]].messages))
    repeating = {bisect(starts, index) - 1 for index, chat in enumerate(train.chats()) if str(chat) in whole_chats}
    return [train[index] for index in sorted(chosen)], {index for chat in repeating for index in turns(chat)}
