"""Lets a vLLM engine on a CPU compute with frozen weights in place, where they are mapped from the model's files.

The learner and the teacher map the same files, so the machine then holds these weights once. vLLM joins several of a
checkpoint's matrices in one layer, such as those of queries, keys and values. The parts of a layer are therefore found
by their values, which works for every architecture and never mistakes a trained layer for a frozen one.

Shapes: I inputs and O outputs of a layer, P outputs of a part.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from raft_ray.models.half_storage import float32_linear

_UNWRITTEN = "raft_ray_unwritten"
"""The attribute that marks a layer whose first weight was allocated but never written."""


class MappedMatrices:
    """The matrices of a model's files, which are looked up by their first row.

    Example:
        >>> first, second = torch.eye(2), torch.ones(1, 2)
        >>> matrices = MappedMatrices([first, second])
        >>> [len(part) for part in matrices.parts_of(torch.cat([second, first]))]
        [1, 2]
        >>> matrices.parts_of(2 * first)
        []
    """

    def __init__(self, tensors: Iterable[Tensor]) -> None:
        self._by_first_row: dict[bytes, list[Tensor]] = defaultdict(list)
        for tensor in tensors:
            if tensor.ndim == 2 and len(tensor):
                self._by_first_row[_key(tensor[0])].append(tensor.detach())

    def parts_of(self, weight_OI: Tensor) -> list[Tensor]:
        """Returns the matrices that equal `weight_OI` when they are stacked, or an empty list if there are none."""
        parts = []
        while len(weight_OI):
            for part_PI in self._by_first_row.get(_key(weight_OI[0]), ()):
                is_usable = weight_OI.dtype in (part_PI.dtype, torch.float32)
                if is_usable and torch.equal(part_PI.to(weight_OI.dtype), weight_OI[: len(part_PI)]):
                    break
            else:
                return []
            parts.append(part_PI)
            weight_OI = weight_OI[len(part_PI) :]
        return parts


def _key(row_I: Tensor) -> bytes:
    return bytes(row_I.detach().float().numpy().tobytes())


def use_mapped_weights(tensors: Iterable[Tensor]) -> None:
    """Makes this process's later engines keep no copy of a linear layer that consists of some of `tensors`.

    An engine that starts without weights leaves its linear layers unwritten, so that they take no memory. They return
    zeros until the first update.
    """
    from vllm.model_executor.layers import utils
    from vllm.model_executor.layers.linear import LinearBase, UnquantizedLinearMethod
    from vllm.model_executor.model_loader import dummy_loader

    matrices = MappedMatrices(tensors)
    pack, tensors_of = utils.dispatch_cpu_unquantized_gemm, dummy_loader.get_layer_tensors

    def tensors_to_fill(layer: Any) -> dict[str, Tensor]:
        found = dict(tensors_of(layer))
        is_plain = isinstance(layer, LinearBase) and type(layer.quant_method) is UnquantizedLinearMethod
        if is_plain and layer.weight.ndim == 2:
            setattr(layer, _UNWRITTEN, True)
            del found["weight"]
        return found

    def dispatch(layer: Any, remove_weight: bool) -> None:
        weight = layer.weight.data
        is_plain = remove_weight and weight.ndim == 2 and not weight.is_meta
        if vars(layer).pop(_UNWRITTEN, False):
            layer.cpu_linear = partial(_zeros, len(weight))
        elif is_plain and (parts := matrices.parts_of(weight)):
            layer.cpu_linear = partial(mapped_linear, parts)
        else:
            pack(layer, remove_weight)
            if not is_plain or not layer.weight.numel():
                return
            # vLLM packs no half precision on older CPUs, but a reload needs the same shape whatever the layer holds.
            layer.cpu_linear = lambda inputs, _, bias: nn.functional.linear(inputs, weight, bias)
        layer.weight = nn.Parameter(weight.new_empty(0), requires_grad=False)

    setattr(dummy_loader, "get_layer_tensors", tensors_to_fill)  # noqa: B010
    setattr(utils, "dispatch_cpu_unquantized_gemm", dispatch)  # noqa: B010


def mapped_linear(parts: Sequence[Tensor], inputs: Tensor, _weight: Tensor, bias_O: Tensor | None) -> Tensor:
    """Returns the outputs of a linear layer whose weight is the stack of `parts`."""
    linear = nn.functional.linear if parts[0].dtype is inputs.dtype else float32_linear
    outputs = torch.cat([linear(inputs, part_PI) for part_PI in parts], dim=-1)
    return outputs if bias_O is None else outputs + bias_O


def _zeros(width: int, inputs: Tensor, _weight: Tensor, _bias: Tensor | None) -> Tensor:
    return inputs.new_zeros(*inputs.shape[:-1], width)
