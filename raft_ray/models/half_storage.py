"""Computes in float32 with frozen weights that stay in the half precision in which they were published.

A CPU without bfloat16 instructions needs float32 products, but a float32 copy of a large model may not fit its memory.
Every half-precision number is a float32 number, so converting a few rows at a time gives the same products. The weights
then stay mapped from the model's files, and all processes of a machine share them.

Shapes: I inputs and O outputs of a layer, B rows of a block of its weight.
"""

from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable

from raft_ray.models.adapters import adaptable_layers
from raft_ray.models.head import probe

LARGE_PARAMETERS = 1e9
"""A smaller model is converted once, since that is faster and its copy is small."""
BLOCK_ELEMENTS = 2**20
"""The weights that are converted at once, so that the product finds them in the CPU's cache."""
HALF = (torch.bfloat16, torch.float16)


def is_large(text: Any) -> bool:
    """Returns whether the layers that a text model's config describes have about `LARGE_PARAMETERS` or more."""
    sizes = [getattr(text, name, None) for name in ("num_hidden_layers", "hidden_size", "intermediate_size")]
    layers, hidden, inner = (size if isinstance(size, int) else 0 for size in sizes)
    return layers * hidden * (4 * hidden + 3 * (inner or 4 * hidden)) >= LARGE_PARAMETERS


def float32_linear(inputs: Tensor, weight_OI: Tensor, bias_O: Tensor | None = None) -> Tensor:
    """Returns `linear(inputs, weight_OI.float(), bias_O)` without a copy of the weight, which gets no gradient."""
    outputs: Tensor = _BlockProduct.apply(inputs.float(), weight_OI)
    return outputs if bias_O is None else outputs + bias_O


def _blocks(weight_OI: Tensor) -> Iterator[tuple[slice, Tensor]]:
    """Yields ranges of rows and their float32 values. Each block overwrites the one before it."""
    rows = max(1, BLOCK_ELEMENTS // weight_OI.shape[1])
    buffer_BI = weight_OI.new_empty(weight_OI[:rows].shape, dtype=torch.float32)
    for start in range(0, len(weight_OI), rows):
        block_BI = weight_OI[start : start + rows]
        yield slice(start, start + rows), buffer_BI[: len(block_BI)].copy_(block_BI)


class _BlockProduct(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, inputs: Tensor, weight_OI: Tensor) -> Tensor:
        ctx.weight_OI = weight_OI
        outputs = inputs.new_empty(*inputs.shape[:-1], len(weight_OI))
        for rows, block_BI in _blocks(weight_OI):
            outputs[..., rows] = nn.functional.linear(inputs, block_BI)
        return outputs

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, None]:
        grad_nO = grad.flatten(0, -2)
        grad_nI = grad_nO.new_zeros(len(grad_nO), ctx.weight_OI.shape[1])
        for rows, block_BI in _blocks(ctx.weight_OI):
            grad_nI.addmm_(grad_nO[:, rows], block_BI)
        return grad_nI.view(*grad.shape[:-1], -1), None


class HalfStoredLinear(nn.Linear):
    """A frozen linear layer with a half-precision weight, and float32 inputs and outputs."""

    def forward(self, input: Tensor) -> Tensor:
        return float32_linear(input, self.weight, self.bias)


def compute_in_float32(model: Any) -> None:
    """Makes a half-precision model compute in float32. Its decoder's linear layers are frozen, and keep their weights.

    A model that reads such a weight without calling its layer is converted whole.
    """
    for layer in map(model.get_submodule, adaptable_layers(model)):
        if type(layer) is nn.Linear:
            layer.__class__ = HalfStoredLinear
            layer.weight.requires_grad_(False)
    convert_the_rest(model)
    model.config.dtype = torch.float32
    try:
        probe(model, tokens=2)
    except RuntimeError:
        model.float()


def convert_the_rest(model: Any) -> None:
    """Converts all half-precision tensors of `model` to float32, except the weights of `HalfStoredLinear` layers."""
    kept = {id(layer.weight) for layer in model.modules() if isinstance(layer, HalfStoredLinear)}
    for tensor in (*model.parameters(), *model.buffers()):
        if tensor.dtype in HALF and id(tensor) not in kept:
            tensor.data = tensor.data.float()
