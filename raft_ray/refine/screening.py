"""Puts a batch of rewrites or fused answers through all guards: the rules first, and then the NLI model."""

from collections.abc import Sequence

from raft_ray.config import RefineConfig
from raft_ray.refine.guards import GUARDS, fired_guard
from raft_ray.refine.judges import Case
from raft_ray.refine.meaning import is_checked, is_paragraph, unfaithful
from raft_ray.refine.schema import BELOW_TAU


def refusals(
    cases: Sequence[Case], config: RefineConfig, *, similar: Sequence[bool] | None = None, may_add: bool = False
) -> list[str | None]:
    """Returns the reason for which each candidate is refused, or None if it passes.

    Args:
        similar: whether each candidate has passed the semantic filter, if that applies.
        may_add: a candidate may have names, numbers and statements that its row lacks.
    """
    model = config.entailment_model if config.guarded else None
    may_claim = may_add or not (config.refuse_invented and config.refuse_added_claims)
    reasons = []
    for case, is_similar in zip(cases, [True] * len(cases) if similar is None else similar, strict=True):
        # The rule on negations takes "avoid walking" for the opposite of "do not walk", which the NLI model does not.
        without = {"opposite"} if is_checked(case, model) else set()
        if config.may_omit and is_checked(case, model) and not may_claim and is_paragraph(case):
            without.add("key_facts")
        if not config.guarded:
            without = GUARDS.keys() - {"tags", "empty"}  # These would leave nothing of the answer.
        reason = fired_guard(case, config, without | ({"invented"} if may_add else set()))
        reasons.append(reason or (None if is_similar else BELOW_TAU))
    remaining = [case for case, reason in zip(cases, reasons, strict=True) if reason is None]
    by_model = iter(unfaithful(remaining, model, may_add=may_claim, may_omit=config.may_omit))
    return [reason or next(by_model) for reason in reasons]
