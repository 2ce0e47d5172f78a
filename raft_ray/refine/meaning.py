"""The entailment guard, which refuses a rewrite or fused answer that changes what the gold answer says.

Embeddings and word rules cannot tell "before meals" from "after meals". An NLI model can, but it is slow, so this guard
runs only on texts that have passed all other checks.
"""

from __future__ import annotations

from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.matching.languages import may_be_english
from raft_ray.models.entailment import Relation, nli_model
from raft_ray.refine.judges import Case

CONTRADICTION = "contradiction"
NOT_ENTAILED = "not_entailed"


def changed_meaning(case: Case, model: str | None) -> str | None:
    """Returns `CONTRADICTION`, `NOT_ENTAILED`, or `None` if the candidate keeps the meaning or cannot be checked.

    A terse gold answer makes no statement by itself, so it is read together with its question and only a contradiction
    counts. Code, formulas and texts that are not English are left to the other guards.

    Args:
        case: the candidate, with its question and gold answer.
        model: the name of the NLI model; `None` turns the guard off.
    """
    kind = answer_kind(case.gold)
    if model is None or kind is AnswerKind.formal:
        return None
    gold = case.gold if kind is AnswerKind.prose else f"{case.question} {case.gold}"
    if not may_be_english(gold):
        return None
    if kind is AnswerKind.prose:
        relation = nli_model(model).compare(case.candidate, gold)
    else:
        relation = nli_model(model).relation(gold, case.candidate)
    if relation is Relation.contradiction:
        return CONTRADICTION
    # A row that names short right answers asks only for one of those to be kept.
    if relation is Relation.neutral and kind is AnswerKind.prose and not case.right:
        return NOT_ENTAILED
    return None
