"""RAFT: data refinement and adaptive on-policy distillation for domain fine-tuning with less forgetting.

Importing this package loads neither Ray, vLLM nor DeepSpeed; what runs on the cluster is in `actors`.
"""

from typing import TYPE_CHECKING

from raft_ray.compat.old_names import install_old_modules, moved_from

__version__ = "0.3.0"

install_old_modules()

if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = moved_from(__name__)
