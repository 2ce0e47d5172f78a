"""Places a frozen model on one device, or spreads its layers over several."""

from collections.abc import Sequence
from typing import Any

import torch
from torch import nn

from raft_ray.errors import ModelError


def role_devices(num_gpus: float) -> list[torch.device]:
    """Returns the devices of a process to which Ray has given `num_gpus`."""
    if not num_gpus:
        return [torch.device("cpu")]
    return [torch.device("cuda", index) for index in range(max(1, int(num_gpus)))]


def free_bytes(device: torch.device) -> int:
    """Returns the memory of a GPU that this process can still allocate, or 0 for the CPU."""
    if device.type != "cuda":
        return 0
    return torch.cuda.mem_get_info(device)[0] + torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)


def place_model(model: Any, devices: Sequence[torch.device]) -> None:
    """Moves a model to `devices`, with about the same bytes on each.

    Embeddings, final norm and head stay on the first device. A layer on another device fetches its inputs and sends
    its output back, so callers see a model on the first device.

    Raises:
        ModelError: if there are several devices, and the architecture does not name its layers.
    """
    if len(devices) == 1:
        model.to(devices[0])
        return
    from accelerate.hooks import AlignDevicesHook, add_hook_to_module

    layers = _layers(model, set(model._no_split_modules or ()))
    if not layers:
        raise ModelError(f"{type(model).__name__}: its layers cannot be spread over GPUs; set teacher.num_gpus=1 or 0")
    inside = {module for layer in layers for module in layer.modules()}
    for module in set(model.modules()) - inside:
        for tensor in (*module.parameters(recurse=False), *module.buffers(recurse=False)):
            tensor.data = tensor.to(devices[0])
    total = _nbytes(model)
    placed = total - sum(map(_nbytes, layers))
    for layer in layers:
        middle = placed + _nbytes(layer) // 2
        index = min(middle * len(devices) // total, len(devices) - 1)
        layer.to(devices[index])
        if index:
            add_hook_to_module(layer, AlignDevicesHook(devices[index], io_same_device=True))
        placed += _nbytes(layer)


def _layers(module: nn.Module, classes: set[str]) -> list[nn.Module]:
    """Returns the outermost modules whose class is one of `classes`."""
    if type(module).__name__ in classes:
        return [module]
    return [layer for child in module.children() for layer in _layers(child, classes)]


def _nbytes(module: nn.Module) -> int:
    return sum(parameter.nbytes for parameter in module.parameters())
