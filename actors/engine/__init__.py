"""vLLM engines, and the ways by which weights reach them."""

from raft_ray.compat.old_names import moved_from

__getattr__ = moved_from(__name__)
