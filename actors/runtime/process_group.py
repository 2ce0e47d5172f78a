"""Sets up and shuts down the learners' torch process group.

On a local Ray the rendezvous uses a file. Ray Train's default, PyTorch's TCP store, listens on all interfaces without
authentication.
"""

import uuid
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import ray
from ray.train.torch import TorchConfig

from actors.runtime.ray_internals import TorchBackend, set_torch_distributed_env_vars, setup_torch_process_group


@dataclass
class ProcessGroupConfig(TorchConfig):
    """A `TorchConfig` that also supports rendezvous through a file. `backend` is required."""

    folder: str | None = None
    """A private folder for the rendezvous file of workers on one machine. None on a cluster."""

    @property
    def backend_cls(self) -> Any:
        return ProcessGroupBackend


class ProcessGroupBackend(TorchBackend):
    """Manages the learners' process group from Ray Train's controller, which on a local Ray shares their machine."""

    def on_shutdown(self, worker_group: Any, backend_config: Any) -> None:
        """Shuts down the process group, ignoring workers that were killed for lack of memory.

        Ray Train ignores other dead workers, but for these would end the training instead of restarting the learners.
        """
        with suppress(ray.exceptions.OutOfMemoryError):
            super().on_shutdown(worker_group, backend_config)

    def on_start(self, worker_group: Any, backend_config: Any) -> None:
        """Initialises `torch.distributed` on all Ray Train workers, through a shared file if a folder is configured."""
        if backend_config.folder is None:
            return super().on_start(worker_group, backend_config)
        # A new file for each group, since torch would trust an old file's stale content.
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
