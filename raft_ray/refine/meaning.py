"""The entailment guards, which refuse a rewrite or fused answer that changes, drops or adds a statement.

Embeddings and word rules cannot tell "before meals" from "after meals". An NLI model can. It reads both ways:

    kept    each statement of the gold answer must follow from the candidate
    added   each statement of the candidate must follow from the gold answer and the chat

The model is slow, so these guards run last, on all remaining candidates of a batch together.
`benchmarks/guards.py` measures the thresholds.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.matching.key_facts import states
from raft_ray.matching.languages import may_be_english
from raft_ray.matching.normalise import count_words
from raft_ray.matching.sentences import split_sentences
from raft_ray.models.entailment import Relation, claims, nearest_premise, nli_model, opposite_openings, reads
from raft_ray.refine.added_claims import ADDED_CLAIM, without_courtesy
from raft_ray.refine.judges import Case

CONTRADICTION = "contradiction"
NOT_ENTAILED = "not_entailed"
UNCHECKED = "unchecked"
MIN_KEPT = 0.8
"""The least probability with which a statement of the gold answer must follow from the candidate."""
MIN_KEPT_TERSE = 0.05
"""The same for a terse answer. It is read behind its question, which makes an awkward hypothesis."""
MIN_SUPPORT = 0.6
"""The least probability with which a statement of the candidate must follow from its row."""
PREMISE_SENTENCES = 5
QUESTION_WORDS = 30
"""A longer question may carry a passage, from which the gold answer would follow whatever the candidate says."""


class _Check(NamedTuple):
    premise: str
    hypothesis: str
    least: float
    """The least probability of entailment. With 0, only a contradiction fails."""
    reason: str


def is_checked(case: Case, model: str | None) -> bool:
    """Returns whether the NLI `model` reads this case. It reads neither code nor formulas, nor every language."""
    return answer_kind(case.gold) is not AnswerKind.formal and reads(model, _language_sample(case))


def is_paragraph(case: Case) -> bool:
    """Returns whether the gold answer makes several statements, of which a shorter answer may leave some out."""
    return answer_kind(case.gold) is AnswerKind.prose and not case.right and len(claims(case.gold)) > 1


def unfaithful(
    cases: Sequence[Case], model: str | None, *, may_add: bool = False, may_omit: bool = False
) -> list[str | None]:
    """Returns `CONTRADICTION`, `NOT_ENTAILED` or `ADDED_CLAIM` for each candidate, or None if it passes.

    A candidate in a language that the model does not read is refused as `UNCHECKED`.

    Args:
        model: the name of the NLI model. Without one, every English candidate passes, and with `may_add` any other.
        may_add: a statement that does not follow from the row passes, unless it contradicts the row.
        may_omit: a candidate need not keep every statement of a paragraph, provided that it adds none.
    """
    checks = [list(_checks(case, may_add, may_omit)) if is_checked(case, model) else [] for case in cases]
    pairs = [(check.premise, check.hypothesis) for own in checks for check in own]
    found = dict(zip(pairs, nli_model(model).probabilities(pairs), strict=True)) if model and pairs else {}

    def reason(case: Case, own: list[_Check]) -> str | None:
        if not is_checked(case, model):
            is_foreign = answer_kind(case.gold) is not AnswerKind.formal and not may_be_english(_language_sample(case))
            return UNCHECKED if is_foreign and (model or not may_add) else None
        results = [(check, found[check.premise, check.hypothesis]) for check in own]
        # NLI models often call an unrelated statement a contradiction, so an addition keeps its own reason.
        denials = (of[Relation.contradiction] for check, of in results if may_add or check.reason != ADDED_CLAIM)
        if opposite_openings(case.candidate, case.gold) or max(denials, default=0) > 0.5:
            return CONTRADICTION
        return next((check.reason for check, of in results if of[Relation.entailment] < check.least), None)

    return list(map(reason, cases, checks, strict=False))


def _language_sample(case: Case) -> str:
    return case.gold if answer_kind(case.gold) is AnswerKind.prose else f"{case.question} {case.gold}"


def _checks(case: Case, may_add: bool, may_omit: bool) -> Iterator[_Check]:
    question = case.question.strip()
    asked = f"{question[:1].upper()}{question[1:]} " if count_words(question) <= QUESTION_WORDS else ""
    said = [claim for claim in map(without_courtesy, claims(case.candidate)) if claim]
    if answer_kind(case.gold) is AnswerKind.prose:
        gold = claims(case.gold)
        # A row that names short right answers asks only for one of those to be kept.
        least = 0.0 if case.right else MIN_KEPT
        required = [] if may_omit and not may_add and is_paragraph(case) else gold
        for statement in (statement for statement in required if statement not in said):
            yield _Check(asked + nearest_premise(said, statement, PREMISE_SENTENCES), statement, least, NOT_ENTAILED)
    else:
        answer = next((answer for answer in (case.gold, *case.right) if states(case.candidate, answer)), case.gold)
        gold = [f"{answer.rstrip('.')}."]
        if asked:
            yield _Check(case.candidate, asked + gold[0], MIN_KEPT_TERSE, NOT_ENTAILED)
    chat = split_sentences(f"{case.context}\n{'' if asked else question}")
    for statement in (statement for statement in said if statement not in gold):
        premise = f"{nearest_premise(chat, statement)} {asked}{nearest_premise(gold, statement, PREMISE_SENTENCES)}"
        yield _Check(premise.strip(), statement, 0.0 if may_add else MIN_SUPPORT, ADDED_CLAIM)
