"""Copies an engine's frozen weights to host memory once, instead of at every sleep.

At each sleep, vLLM's allocator backs up all GPU allocations with the tag `weights`, and it drops the backups on waking.
Under a hot adapter most of them never change. These functions run in vLLM's workers, keep the backups of such
allocations, and hand them back to the allocator. Allocations that may hold anything else, such as the adapter or its
kernels' indices, are copied each time.
"""

from collections.abc import Iterator
from typing import Any

SMALL_TENSOR = 2**20
SMALL_SEGMENT = 2 * 2**20
"""PyTorch puts tensors of up to `SMALL_TENSOR` bytes into allocations of this size, and into no larger one."""


def forget_backups(worker: Any) -> None:
    """Drops a vLLM worker's host-memory copies of its frozen weights. Call it before those weights are replaced."""
    worker.frozen_backups = {}


def before_sleep(worker: Any) -> None:
    """Keeps a vLLM worker that is about to free its GPU from copying frozen weights to host memory again.

    Allocations that already have a host copy get a tag that vLLM's allocator does not back up.
    """
    for address in vars(worker).setdefault("frozen_backups", {}):
        _allocations()[address].tag = "frozen"


def after_sleep(worker: Any) -> None:
    """Keeps the host copies of frozen weights that a vLLM worker made when it first freed its GPU.

    They are handed to vLLM's allocator after every sleep, which restores the weights from them on waking.
    """
    allocations = _allocations()
    if not worker.frozen_backups:
        worker.frozen_backups = {address: allocations[address].cpu_backup_tensor for address in _frozen(worker)}
    for address, backup in worker.frozen_backups.items():
        allocations[address].tag = "weights"
        allocations[address].cpu_backup_tensor = backup


def _frozen(worker: Any) -> Iterator[int]:
    """Yields the addresses of a vLLM worker's GPU allocations that hold nothing but the model's parameters.

    An allocation counts only if its remaining space is too small for any other tensor.
    """
    sizes = {parameter.data_ptr(): parameter.nbytes for parameter in worker.model_runner.get_model().parameters()}
    for address, allocation in _allocations().items():
        size = allocation.handle[1]
        covered = sum(nbytes for start, nbytes in sizes.items() if address <= start < address + size)
        if allocation.tag == "weights" and size > SMALL_SEGMENT and size - covered <= SMALL_TENSOR:
            yield address


def _allocations() -> dict[int, Any]:
    from vllm.device_allocator.cumem import CuMemAllocator

    return CuMemAllocator.get_instance().pointer_to_data
