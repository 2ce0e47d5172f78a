"""vLLM's own allocator sleeps and wakes here, on host memory in place of a GPU's."""

import ctypes
from types import SimpleNamespace

import torch

from actors.engine import frozen_backups


def test_frozen_weights_are_copied_once_and_all_else_at_every_sleep(monkeypatch):
    from vllm.device_allocator import cumem

    frozen, shared = torch.ones(2, 2**20)
    model = torch.nn.ParameterList([frozen, shared[: 2**19]])
    adapter = shared[2**19 :]
    worker = SimpleNamespace(model_runner=SimpleNamespace(get_model=lambda: model))
    allocator = cumem.CuMemAllocator.__new__(cumem.CuMemAllocator)
    allocator.pointer_to_data = {
        each.data_ptr(): cumem.AllocationData((0, each.nbytes, each.data_ptr(), 0), "weights")
        for each in (frozen, shared)
    }
    sources = []

    def copy(target, source, size):
        sources.append(source)
        ctypes.memmove(target, source, size)

    monkeypatch.setattr(cumem.CuMemAllocator, "get_instance", lambda: allocator)
    monkeypatch.setattr(cumem, "libcudart", SimpleNamespace(cudaMemcpy=copy))
    monkeypatch.setattr(cumem, "unmap_and_release", lambda handle: ctypes.memset(handle[2], 0, handle[1]))
    monkeypatch.setattr(cumem, "create_and_map", lambda handle: None)
    monkeypatch.setattr(torch.accelerator, "empty_cache", lambda: None)

    for base in (1, 2):
        frozen_backups.forget_backups(worker)
        frozen.fill_(base)
        for version in (3, 4, 5):
            adapter.fill_(version)
            frozen_backups.before_sleep(worker)
            allocator.sleep(("weights",))
            frozen_backups.after_sleep(worker)
            assert not frozen.any()
            allocator.wake_up(["weights"])
            assert (frozen.unique().tolist(), adapter.unique().tolist()) == ([base], [version])
    assert (sources.count(frozen.data_ptr()), sources.count(shared.data_ptr())) == (2, 6)
