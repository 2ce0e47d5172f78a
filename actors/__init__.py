"""The parts of raft-ray that run on a Ray cluster."""

from raft_ray.compat.old_names import install_old_modules

install_old_modules()
