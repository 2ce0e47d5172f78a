"""How far the judges agree: Krippendorff's alpha over candidates that several of them scored.

1 is full agreement, 0 what chance would give, below 0 they contradict each other.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

SAMPLE = 2000
"""The maximum number of candidates to pass to `agreement`. Memory grows as candidates times `STEPS` squared."""
STEPS = 50
"""Scores are compared in steps of 1 / STEPS, which moves alpha by less than its own sampling error."""


@dataclass(frozen=True)
class Agreement:
    """The agreement between judges as Krippendorff's alpha, or the reason why it is undefined."""

    alpha: float | None
    """Krippendorff's alpha of scores on an interval scale."""
    reason: str
    """Why `alpha` is none; empty otherwise."""
    candidates: int
    """The number of candidates scored by at least two judges, from which alpha is computed."""
    judges: int


def agreement(scores: Sequence[Mapping[str, float | None]]) -> Agreement:
    """Computes the agreement between judges as Krippendorff's alpha.

    Args:
        scores: for each of at most `SAMPLE` candidates, each judge's score in [0, 1]. Scores may be missing or None.
    """
    judges = sorted({judge for candidate in scores for judge, value in candidate.items() if value is not None})
    if len(judges) < 2:
        return Agreement(None, "needs two judges", 0, len(judges))
    table_JN = np.array([[candidate.get(judge) for candidate in scores] for judge in judges], dtype=float)
    table_JN = np.round(table_JN[:, np.isfinite(table_JN).sum(0) > 1] * STEPS) / STEPS
    shared = table_JN.shape[1]
    if not shared:
        return Agreement(None, "no candidate was scored by two judges", 0, len(judges))
    if np.nanmin(table_JN) == np.nanmax(table_JN):
        return Agreement(None, "all scores are the same", shared, len(judges))
    import krippendorff

    alpha = float(krippendorff.alpha(reliability_data=table_JN, level_of_measurement="interval"))
    return Agreement(alpha, "", shared, len(judges))
