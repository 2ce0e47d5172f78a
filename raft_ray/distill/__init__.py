"""Stage 2, answer-conditioned on-policy distillation: its losses, order and bookkeeping. `actors.distill` runs it."""

from typing import TYPE_CHECKING

from raft_ray.compat.old_names import moved_from
from raft_ray.distill.order import Capacity

if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = moved_from(__name__)
