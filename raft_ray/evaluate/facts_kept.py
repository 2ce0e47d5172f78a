"""Measures how many of the facts that the base model knew a trained model still states.

Far facts are the shipped general-knowledge questions that the base answers rightly. Near facts are held-out neighbours
(`raft_ray.synthesis.neighbours`), whose fact is whatever the base says. Either counts only where the base is sure, and
where no training row may answer the question. A run that continues another asks that run's near facts again. If the
table has a system prompt, the far facts are also asked under it. A model that is trained to decline the questions
that its table does not answer (`distill.refusal`) has no near facts to keep.
"""

from collections.abc import Iterable, Sequence
from dataclasses import astuple, dataclass, replace
from itertools import compress
from statistics import fmean
from typing import Any

from raft_ray.config import Config, DomainMetric, Teaches
from raft_ray.data import Row
from raft_ray.data.answer_kinds import KIND_SAMPLE, AnswerKind, table_kind
from raft_ray.data.chats.messages import Messages
from raft_ray.data.general import general_facts
from raft_ray.evaluate.domain import contains
from raft_ray.evaluate.grading import Grader
from raft_ray.evaluate.subset import subset
from raft_ray.generation.requests import Completion, Request
from raft_ray.matching.key_facts import content_words
from raft_ray.matching.options import Options
from raft_ray.matching.segmentation import word_spans
from raft_ray.models.entailment import judged_together
from raft_ray.storage.user_cache import reused
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.neighbours import answered_neighbours, perhaps_taught
from raft_ray.synthesis.stated_facts import SURE
from raft_ray.synthesis.subjects import taught_questions

NEAR_QUESTIONS = 112
"""The near questions that are spread over all rows. More follow in the forms that the base answers surely."""
NEAR_PER_ROW = 8
NEAR_PER_ADDED_ROW = 3
"""Fewer questions are written for a table whose run takes over the near facts of an earlier run."""
BASE_TOKENS = 24
TUNED_TOKENS = 32
"""A trained model has more tokens than the base, so that a longer opening does not count as a loss."""
FACTS_CONTEXT = 512
"""The context that the engine needs for these questions, and for the prompts that write them."""
_COPIED_WORDS = 6
"""An answer is taken from a row if it has this many of the first words of the row's answer, or all of them."""


@dataclass(frozen=True)
class KnownFact:
    """A question, the base's answer, and the texts of which an answer must give one to keep the fact."""

    messages: Messages
    base: str
    facts: list[str]

    @property
    def question(self) -> str:
        return self.messages[-1]["content"]

    def is_kept_by(self, response: str, config: Config) -> bool:
        """Returns whether `response` gives the fact, by the grader of the domain's short answers."""
        grader = Grader(DomainMetric.entailment, config.eval.entailment_model)
        return grader(response, self.facts, Options(()).for_prompt("", self.question))


@dataclass(frozen=True)
class FactSet:
    """The facts that the base model knows firmly, and the number of questions that were `asked` to find them."""

    asked: int
    known: list[KnownFact]


def find_known_facts(base: Synthesis, earlier_near: Sequence[KnownFact] = ()) -> dict[str, FactSet]:
    """Returns the facts that the base model states confidently, to test later whether training has erased them.

    `far` holds general knowledge, and `near` holds answers to held-out questions that resemble the training data.
    `system` holds general knowledge under the table's system prompt, and is absent if the table has none.
    `near` is absent if the run trains a refusal.

    Args:
        earlier_near: the near facts of `run.earlier`, which count again unless a new row may answer them.
    """
    found = {"far": _far_facts(base)}
    if not base.config.distill.refusal:
        near = _all_near_facts(base, earlier_near)
        found["near"] = replace(near, known=_accepted(near.known, base, is_shared=False))
    if system := base.system_turns():
        found["system"] = _far_facts(base, system)
    return found


def _accepted(facts: list[KnownFact], base: Synthesis, *, is_shared: bool) -> list[KnownFact]:
    """Returns the facts whose base answer the grader accepts. Any other would count as a loss of every trained model.

    Args:
        is_shared: the facts hold nothing of the table, so their grades may be kept in the user's cache.
    """

    def grades() -> list[bool]:
        return judged_together(lambda: [fact.is_kept_by(fact.base, base.config) for fact in facts])

    if not is_shared:
        return list(compress(facts, grades()))
    key = ["grades", base.config.eval.entailment_model, list(map(astuple, facts))]
    return list(compress(facts, reused(key, list[bool], grades)))


def _all_near_facts(base: Synthesis, earlier_near: Sequence[KnownFact]) -> FactSet:
    most = base.config.eval.facts_rows
    # The earlier run takes up to half of a limit, so that the new rows are measured too.
    inherited = _inherited_facts(base, earlier_near, None if most is None else most // 2)
    remaining = None if most is None else most - inherited.asked
    own = _near_facts(base, NEAR_PER_ADDED_ROW if inherited.known else NEAR_PER_ROW, remaining)
    distinct = {fact.question.lower(): fact for fact in (*inherited.known, *own.known)}
    return FactSet(inherited.asked + own.asked, list(distinct.values()))


def _far_facts(base: Synthesis, system: Sequence[dict[str, str]] = ()) -> FactSet:
    facts = subset(general_facts(), base.config.eval.facts_rows, base.config.run.seed)
    requests = [Request([*system, {"role": "user", "content": fact.question}], scored=True) for fact in facts]
    phase = "system facts" if system else "far facts"
    answers = base.ask(requests, phase, temperature=0.0, limit=fact_limit(base.config, BASE_TOKENS), shared=not system)
    taught = taught_questions([fact.question for fact in facts], base.taught_rows())
    known = [
        KnownFact(request.chat, answer.text, fact.answers)
        for fact, request, answer in zip(facts, requests, answers, strict=True)
        if _is_sure(answer, fact.answers)
    ]
    known = _accepted(known, base, is_shared=not system)
    return FactSet(len(facts), [fact for fact in known if fact.question not in taught])


def _inherited_facts(base: Synthesis, earlier: Sequence[KnownFact], most: int | None) -> FactSet:
    """Returns the near facts of an earlier run that still count. The base is asked again, since it may be another."""
    if not earlier:
        return FactSet(0, [])
    taught = perhaps_taught(replace(base, earlier_rows=()), [fact.question for fact in earlier])
    facts = subset([fact for fact in earlier if fact.question not in taught], _near_count(most), base.config.run.seed)
    requests = [Request(fact.messages, scored=True) for fact in facts]
    answers = base.ask(requests, "earlier near facts", temperature=0.0, limit=fact_limit(base.config, BASE_TOKENS))
    known = [
        replace(fact, base=answer.text)
        for fact, answer in zip(facts, answers, strict=True)
        if _is_sure(answer, fact.facts)
    ]
    return FactSet(len(facts), known)


def _near_facts(base: Synthesis, per_row: int, most: int | None) -> FactSet:
    gold = [row.answer for row in base.rows.sample(KIND_SAMPLE)]
    teaches = base.config.data.teaches
    # A skill shall carry over to questions about other things. Without a decision, labels and code count as skills.
    if not gold or teaches is Teaches.skill:
        return FactSet(0, [])
    if teaches is Teaches.auto and table_kind(gold) not in (AnswerKind.facts, AnswerKind.prose):
        return FactSet(0, [])
    count = min(_near_count(most), per_row * len(gold))
    neighbours = answered_neighbours(
        base, count, "near facts", held_out=True, limit=fact_limit(base.config, BASE_TOKENS), most=most
    )
    known = [
        KnownFact(each.neighbour.messages, each.answer.text, [each.fact[0]])
        for each in neighbours
        if each.fact and contains(each.answer.text, [each.fact[0]])
    ]
    return FactSet(len(neighbours), known)


def _near_count(most: int | None) -> int:
    return NEAR_QUESTIONS if most is None else min(NEAR_QUESTIONS, most)


def _is_sure(answer: Completion, facts: Sequence[str]) -> bool:
    """Returns whether the answer states one of the facts, with tokens that have a probability of `SURE` or more."""
    words = word_spans(answer.text)
    if not contains(answer.text, facts):
        return False
    # The shortest span is searched for, since the answer may spell the fact otherwise: "seven" for 7.
    end = next((end for _, end in words if contains(answer.text[:end], facts)), len(answer.text))
    starts = (start for start, _ in reversed(words) if start < end)
    start = next((start for start in starts if contains(answer.text[start:end], facts)), 0)
    return answer.probability(start, end) >= SURE


def fact_limit(config: Config, tokens: int) -> int:
    """Returns the token limit of an answer of `tokens` tokens, with room for the model's thinking."""
    return tokens + (config.eval.ifeval_max_new_tokens if config.model.thinking else 0)


def score_facts(facts: FactSet, answers: Sequence[str] | None, config: Config) -> dict[str, Any] | None:
    """Scores how many of the base model's known `facts` a model still states, for `eval.json`.

    Returns None if there are no such facts.

    Args:
        answers: the trained model's answer for each fact, or None for the base, whose answers are known.
    """
    if not facts.known:
        return None
    if answers is None:
        answers = [fact.base for fact in facts.known]
    correct = judged_together(
        lambda: [
            answer == fact.base or fact.is_kept_by(answer, config)
            for fact, answer in zip(facts.known, answers, strict=True)
        ]
    )
    changed = [
        {"prompt": fact.question, "fact": fact.facts[0], "base": fact.base, "answer": text, "row": None}
        for fact, text, is_kept in zip(facts.known, answers, correct, strict=True)
        if not is_kept
    ]
    return {"kept": fmean(correct), "n": len(correct), "asked": facts.asked, "correct": correct, "changed": changed}


def mark_copies(changed: list[dict[str, Any]], rows: Iterable[Row]) -> None:
    """Marks, in place, the answers in `changed` in which the trained model repeats the answer of a training row.

    That row is stored under the key `row`, unless the question or the base model's answer had the same text.
    """

    def spaced(text: str, limit: int | None = None) -> str:
        return f" {' '.join(content_words(text)[:limit])} "

    texts = [(each, spaced(each["answer"]), spaced(f"{each['prompt']}\n{each['base']}")) for each in changed]
    for row in rows:
        taught = spaced(row.answer[:200], _COPIED_WORDS)
        for each, now, before in texts:
            if each["row"] is None and taught.strip() and taught in now and taught not in before:
                each["row"] = {"prompt": row.prompt, "answer": row.answer}
