"""RAFT: data refinement and adaptive on-policy distillation for domain fine-tuning with less forgetting.

Importing this package loads neither Ray, vLLM nor DeepSpeed; what runs on the cluster is in `actors`.
"""

from raft_ray.compat.old_names import install_old_modules

__version__ = "0.1.0"

install_old_modules()
