"""Chooses a training's best weights from the lines of `evaluations.jsonl`, and decides whether it stops early.

The original model is a candidate for the best weights too. It wins only if the trained weights are clearly worse, since
a few dozen questions often put a model that has improved a little behind it.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean, stdev
from typing import TYPE_CHECKING, Any

from raft_ray.compat.old_evaluations import with_measures_of
from raft_ray.config.score_names import TextScore
from raft_ray.config.training_plan import ValidationPlan

if TYPE_CHECKING:
    from raft_ray.models.output_measures import Drift


ValidationRecord = dict[str, Any]
"""One line of `evaluations.jsonl`."""


def evaluation_line(
    step: int, figures: Mapping[str, Any], drift: Drift, base: Mapping[str, Any] | None, seconds: float
) -> dict[str, Any]:
    """Builds a line of `evaluations.jsonl`.

    Args:
        figures: the result of `ValidationSet.figures`.
        base: the line of step 0, or None if this is step 0.
    """
    found = {"step": step, **figures, "drift": drift.kl, "drift_first": drift.kl_first, "top1": drift.top1_agreement}
    base = base or found
    found = with_measures_of(base, found)
    return found | {
        "of_base": {
            key: found[key] / base[key] if found[key] is not None and base[key] else None
            for key in ("accuracy", "ifeval", "words")
        },
        "seconds": round(seconds, 3),
    }


def merit(line: ValidationRecord) -> float:
    """Returns the text score or accuracy of a line of `evaluations.jsonl`, or its negated loss. Higher is better."""
    if "text_score" in line:
        return float(line["text_score"])
    return float(-line["loss"] if line["accuracy"] is None else line["accuracy"])


def format_merit(line: ValidationRecord) -> str:
    """Formats the text score or accuracy of a line of `evaluations.jsonl`, or else its loss."""
    return f"{line['loss']:.3g}" if line["accuracy"] is None else f"{merit(line):.1%}"


def best(lines: Iterable[ValidationRecord], max_drift: float | None) -> ValidationRecord | None:
    """Returns the line of `evaluations.jsonl` whose weights become the model with `eval.keep=best`.

    That is step 0, if it is a candidate, until the `best_trained` weights are no longer clearly worse than it. Once it
    has lost it cannot win again, so its weights need not be kept.
    """
    lines = sorted(lines, key=lambda line: line["step"])
    if lines and lines[0]["step"] == 0 and "scores" in lines[0]:
        leaders = (best_trained(lines[:count], max_drift) for count in range(1, len(lines) + 1))
        if all(is_clearly_worse(leader, lines[0]) for leader in leaders if leader):
            return lines[0]
    return best_trained(lines, max_drift)


def is_clearly_worse(line: ValidationRecord, original: ValidationRecord) -> bool:
    """Returns whether the mean score of `line` is below the original's by more than the difference's standard error."""
    losses = [before - now for now, before in zip(line["scores"], original["scores"], strict=True)]
    return len(losses) > 1 and round(fmean(losses) - stdev(losses) / math.sqrt(len(losses)), 9) > 0


def best_trained(lines: Iterable[ValidationRecord], max_drift: float | None) -> ValidationRecord | None:
    """Returns the line of `evaluations.jsonl` with the highest `merit` among those whose drift is within `max_drift`.

    Drift is the KL divergence from the base model. The earliest line wins a tie.

    If none is within the limit, it returns the one with the least drift. Step 0 (the original model) is never chosen,
    so the result is None until a later step is evaluated.
    """
    candidates = sorted((line for line in lines if line["step"] > 0), key=lambda line: line["step"])
    within = [line for line in candidates if max_drift is None or line["drift"] <= max_drift]
    if within:
        return max(within, key=merit)
    return min(candidates, key=lambda line: line["drift"], default=None)


def stops(lines: Sequence[ValidationRecord], asked: ValidationPlan) -> bool:
    """Whether `eval.patience` evaluations have come after the best one. New facts may take many steps to the first
    right answer, which is waited for as long as the drift stays within `eval.max_drift`."""
    chosen = best_trained(lines, asked.max_drift)
    if asked.patience is None or chosen is None:
        return False
    within = asked.max_drift is None or lines[-1]["drift"] <= asked.max_drift
    if within and all(merit(line) == 0 and line["accuracy"] is not None for line in lines):
        return False
    return sum(line["step"] > chosen["step"] for line in lines) >= asked.patience


def reason(chosen: ValidationRecord, max_drift: float | None) -> str:
    """Returns a phrase that explains why the weights of the `chosen` evaluation become the final model."""
    measure, rank = ("loss", "the lowest loss") if chosen["accuracy"] is None else ("accuracy", "the most accurate")
    if "text_metric" in chosen:
        measure, rank = TextScore(chosen["text_metric"]).label, "the highest score"
    said = f"validation {measure} {format_merit(chosen)}, drift {chosen['drift']:.3g} nats per token"
    if max_drift is None:
        return f"{rank}: {said}"
    if chosen["drift"] <= max_drift:
        return f"{rank} within eval.max_drift={max_drift:g}: {said}"
    return f"the least drift, since no evaluation lies within eval.max_drift={max_drift:g}: {said}"


def kept_steps(lines: Iterable[ValidationRecord], asked: ValidationPlan, checkpoints: Iterable[int]) -> set[int]:
    """Returns the best step as of each of `checkpoints`. These weights must be kept in case the run resumes there."""
    found = [best([line for line in lines if line["step"] <= step], asked.max_drift) for step in checkpoints]
    return {line["step"] for line in found if line is not None}
