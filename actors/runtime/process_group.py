"""How learners enter and leave their process group.

Those of a local Ray meet over a file. Ray Train has them meet over PyTorch's TCP store, which listens on all interfaces
of the machine and asks nobody for a token.
"""

from __future__ import annotations

import uuid
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import ray
from ray.train.torch import TorchConfig

from actors.runtime.ray_internals import TorchBackend, set_torch_distributed_env_vars, setup_torch_process_group


@dataclass
class ProcessGroupConfig(TorchConfig):
    """As `TorchConfig`; `backend` must be named."""

    folder: str | None = None
    """Where workers of one machine meet: a folder there that nobody else can read. None on a cluster."""

    @property
    def backend_cls(self) -> Any:
        return ProcessGroupBackend


class ProcessGroupBackend(TorchBackend):
    """Runs in Ray Train's controller, which in a local Ray is on the machine of the workers."""

    def on_shutdown(self, worker_group: Any, backend_config: Any) -> None:
        """Let the workers leave their group. Ray Train passes over those that have died, but not over one that was
        killed for memory: it would end the training instead of starting the learners again."""
        with suppress(ray.exceptions.OutOfMemoryError):
            super().on_shutdown(worker_group, backend_config)

    def on_start(self, worker_group: Any, backend_config: Any) -> None:
        """Let the workers enter a process group."""
        if backend_config.folder is None:
            return super().on_start(worker_group, backend_config)
        # Anew for each group: a file that was used before would be believed.
        store = f"file://{backend_config.folder}/{uuid.uuid4().hex}"
        worker_group.execute(set_torch_distributed_env_vars)
        entered = [
            worker_group.execute_single_async(
                rank,
                setup_torch_process_group,
                backend=backend_config.backend,
                world_rank=rank,
                world_size=len(worker_group),
                init_method=store,
                timeout_s=backend_config.timeout_s,
            )
            for rank in range(len(worker_group))
        ]
        ray.get(entered, timeout=backend_config.timeout_s)
