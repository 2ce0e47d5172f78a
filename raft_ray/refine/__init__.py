"""Stage 1, offline data refinement: `(x, y)` to `(x, ŷ)`, Eqs. 1-4. Pure logic; `actors.refine` runs it on Ray Data."""

from raft_ray.generation.embed import semantic_filter

__all__ = ["semantic_filter"]
