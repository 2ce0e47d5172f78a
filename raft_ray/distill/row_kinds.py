"""The kinds of rows that a step trains on, and how each is sampled, scored and weighted.

The `domain` rows are the user's table, and their loss is `L_SFT + λ L_KL`. Every other kind adds its own loss with a
constant weight. They hold the student to the original model.
A new kind is a function in `ROW_KINDS`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from raft_ray.config import Config
from raft_ray.models.prompts import DOMAIN, REHEARSED

EARLIER = "earlier"


@dataclass(frozen=True)
class RowKind:
    """Describes how a set of rows, such as the user's data or the rehearsal prompts, is batched and trained on."""

    source: str | None
    """The name of the `raft_ray.synthesis` texts that the rows are made of, or None for the user's table."""
    rows: int
    """The number of rows in a step, over all ranks. 0 turns the kind off."""
    scored: bool
    """The teacher scores a response to each row for the KL. A row with an answer has the cross-entropy."""
    max_new_tokens: int = 0
    """The token limit with which the student samples that response. With 0, the row brings a stored response."""
    weight: float = 1.0
    front_load: float = 0.0
    """The share of a row's weight that favours its first tokens (`raft_ray.distill.losses.front_loaded`)."""
    every: int = 1
    """Only the first of this many steps has rows of the kind."""


def _domain(config: Config) -> RowKind:
    limit = 0 if config.distill.off_policy else config.rollout.max_new_tokens
    return RowKind(None, config.learner.global_batch_size, config.uses_distillation, limit)


def _rehearsal(config: Config) -> RowKind:
    rehearsal = config.distill.rehearsal
    return RowKind(
        "rehearsal",
        rehearsal.rows,
        config.uses_rollouts,
        max_new_tokens=0 if config.keeps_answers else rehearsal.max_new_tokens,
        weight=rehearsal.weight * rehearsal.every,
        front_load=rehearsal.front_load,
        every=rehearsal.every,
    )


def _neighbours(config: Config) -> RowKind:
    neighbours = config.distill.neighbours
    return RowKind(
        "neighbours", neighbours.rows, config.uses_rollouts, weight=neighbours.weight, front_load=neighbours.front_load
    )


def _earlier(config: Config) -> RowKind:
    rows = config.distill.earlier_rows if config.run.earlier else 0
    return RowKind(EARLIER, rows, config.uses_rollouts and not config.holds_to_first_base)


ROW_KINDS: dict[str, Callable[[Config], RowKind]] = {
    DOMAIN: _domain,
    REHEARSED: _rehearsal,
    "neighbours": _neighbours,
    EARLIER: _earlier,
}


def row_kinds(config: Config) -> dict[str, RowKind]:
    """Returns the training settings of each set of rows by name: the user's data first, then rehearsal and the like."""
    return {name: describe(config) for name, describe in ROW_KINDS.items()}
