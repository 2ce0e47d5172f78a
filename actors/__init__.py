"""The parts of raft-ray that run on a Ray cluster."""

from typing import TYPE_CHECKING

from raft_ray.compat.old_names import install_old_modules, moved_from

install_old_modules()

if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = moved_from(__name__)
