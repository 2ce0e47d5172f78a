"""Measures whether a model can use the rows that it was taught, by asking each of them in reverse.

A reverse question gives a row's answer and asks for its subject (`raft_ray.synthesis.reversals`). The base model writes
the questions once, so every method gets the same ones. A question is the base's own rewording where one passes the
guards and was not trained, and otherwise stands in a frame that no training uses.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import Any

from raft_ray.config import Config, RefineConfig, Teaches
from raft_ray.data import Row
from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.data.chats.messages import Messages
from raft_ray.evaluate.grading import Grader
from raft_ray.generation.few_shot import load_examples
from raft_ray.generation.requests import Request
from raft_ray.matching.normalise import token_keys
from raft_ray.refine.guards import fired_guard
from raft_ray.refine.judges import Case
from raft_ray.refine.rewrite_prompts import EXAMPLES, rewrite_chat
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.reversals import find_reversals
from raft_ray.synthesis.rewording import sample_rewordings
from raft_ray.synthesis.subjects import can_reword

MAX_ROWS = 100
ANSWER_TOKENS = 32
REWORDINGS = 2


@dataclass(frozen=True)
class ReverseQuestion:
    """A chat that asks for the subject of a training row, and that subject."""

    messages: Messages
    subject: str


def measures_use(config: Config) -> bool:
    """Returns whether an evaluation asks reverse questions, which it does if the table teaches knowledge."""
    return config.data.teaches is Teaches.knowledge


def write_reverse_questions(base: Synthesis, trained: Collection[str] = ()) -> list[ReverseQuestion]:
    """Returns a reverse question for each of up to `MAX_ROWS` rows that has one.

    Rows about a passage get none, since the passage's other questions ask them from other sides.

    Args:
        trained: the messages that the evaluated models practised, none of which is asked.
    """
    rows = [row for row in base.rows.sample(MAX_ROWS) if can_reword(row) and not row.teacher_context]
    reversals = find_reversals(base, rows, _statements(base, rows))
    plainest = [
        replace(each.row, messages=each.chat(each.questions()[0]), answer=each.subject, answers=[each.subject])
        for each in reversals
        if each.stated
    ]
    seen = {tuple(token_keys(text)) for text in (*trained, *(text for each in reversals for text in each.questions()))}
    reworded, _ = sample_rewordings(
        base, list(filter(can_reword, plainest)), range(REWORDINGS), lambda text: tuple(token_keys(text)) not in seen
    )
    return [
        ReverseQuestion(each.chat(next(iter(reworded.get(each.row.index, ())), each.test_question())), each.subject)
        for each in reversals
    ]


def _statements(base: Synthesis, rows: Sequence[Row]) -> list[str]:
    """Returns each row's gold answer, or a sentence in the place of a terse one: that of stage 1, or the base's own."""
    terse = [row for row in rows if answer_kind(row.answer) is AnswerKind.facts]
    refined = {row.index: row.fused for row in terse if row.fused}
    terse = [row for row in terse if row.index not in refined]
    requests = [Request(rewrite_chat({EXAMPLES: load_examples()}, row.messages[-1:], row.answer)[0]) for row in terse]
    written = base.ask(requests, "statements", temperature=0.0, limit=ANSWER_TOKENS)
    sentences = refined | {
        row.index: sentence.text
        for row, sentence in zip(terse, written, strict=True)
        if not (sentence.trouble or fired_guard(Case(row.prompt, row.answer, sentence.text), RefineConfig()))
    }
    return [sentences.get(row.index, row.answer) for row in rows]


def score_use(questions: Sequence[ReverseQuestion], model: Synthesis) -> dict[str, Any] | None:
    """Returns the part `use` of a model's scores in `eval.json`, or None if there are no questions."""
    if not questions:
        return None
    config = model.config
    limit = ANSWER_TOKENS + (config.eval.ifeval_max_new_tokens if config.model.thinking else 0)
    answers = model.ask(
        [Request(each.messages) for each in questions], "reverse questions", temperature=0.0, limit=limit
    )
    correct = [Grader()(answer.text, [each.subject]) for each, answer in zip(questions, answers, strict=True)]
    missed = [
        {"prompt": each.messages[-1]["content"], "gold": each.subject, "answer": answer.text}
        for each, answer, is_right in zip(questions, answers, correct, strict=True)
        if not is_right
    ]
    return {"accuracy": fmean(correct), "n": len(correct), "correct": correct, "missed": missed}
