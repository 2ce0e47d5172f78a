"""Runs stage 1 on Ray, and the models that write texts before training."""

from typing import TYPE_CHECKING

from raft_ray.compat.old_names import moved_from

if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = moved_from(__name__)
