"""A model's named tensors as they travel: gathered under ZeRO, packed for Ray's object store, checksummed."""

import re
import warnings
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import nullcontext
from typing import Any

import torch

from raft_ray.models.adapters import adapter_parameters, base_parameters, merged, persistent_buffers
from raft_ray.models.architectures import LAYER
from raft_ray.models.damped_adapter import as_plain_adapter
from raft_ray.models.quantised import dense, quantised_layers
from raft_ray.planning.learner_memory import PACKED_BYTES

_BITS = {1: torch.uint8, 2: torch.int16, 4: torch.int32, 8: torch.int64}


class Checksum:
    """A checksum of named tensors. Stream them through `over`, then read `value()` once the device has finished."""

    def __init__(self) -> None:
        self._rows: list[tuple[str, torch.Tensor]] = []

    def over(self, tensors: Iterable[tuple[str, torch.Tensor]]) -> Iterator[tuple[str, torch.Tensor]]:
        """Yields `tensors` unchanged, hashing each row by row in the current stream. Takes any shape and dtype."""
        for name, tensor in tensors:
            bits = tensor.detach().view(_BITS[tensor.element_size()])
            header = f"{name} {tensor.dtype} {list(tensor.shape)}"
            # Kept as a tensor: reading it here would make the host wait for the device at every parameter.
            self._rows.append((header, torch.hash_tensor(_as_words(bits), dim=-1) if bits.numel() else bits))
            # That hash is an XOR, so it cannot tell all ones from all zeros, or see reordered columns.
            self._rows.append(("first row", bits[(slice(1),) * (bits.ndim - 1)].clone()))
            yield name, tensor

    def value(self) -> int:
        """CRC-32 over names, dtypes, shapes, each tensor's first row, and 8 bytes of hash per row."""
        crc = 0
        for header, rows in self._rows:
            crc = zlib.crc32(header.encode(), crc)
            crc = zlib.crc32(rows.cpu().numpy().tobytes(), crc)
        return crc


def _as_words(bits: torch.Tensor) -> torch.Tensor:
    """Reinterprets an integer tensor's last dimension as int64 values for hashing, if its byte length allows it.

    PyTorch would hash a widened copy of narrower types. Tensors with fewer than two dimensions stay unchanged.
    """
    if bits.ndim < 2 or bits.shape[-1] * bits.element_size() % 8:
        return bits
    if not bits.is_contiguous() or bits.storage_offset() * bits.element_size() % 8:
        bits = bits.clone(memory_format=torch.contiguous_format)
    return bits.view(-1).view(torch.int64).view(*bits.shape[:-1], -1)


class PackedWeights(list[tuple[str, torch.Tensor]]):
    """An ordered list of (name, full CPU tensor), pickled so that readers on a node share its memory.

    Readers must not write to the tensors. Until it is pickled, it holds CPU parameters themselves, not copies.
    """

    @classmethod
    def of(cls, tensors: Iterable[tuple[str, torch.Tensor]]) -> PackedWeights:
        """Collects named tensors from any device as detached, contiguous CPU tensors, ready for Ray's object store."""
        return cls((name, tensor.detach().cpu().contiguous()) for name, tensor in tensors)

    def __reduce__(self) -> Any:
        # Ray shares the memory of NumPy's arrays, which have no bfloat16.
        parts = [(name, each.reshape(-1).view(torch.uint8).numpy(), each.dtype, each.shape) for name, each in self]
        return _unpacked, (parts,)

    @property
    def nbytes(self) -> int:
        return sum(tensor.nbytes for _, tensor in self)

    def split(self, size: int = PACKED_BYTES) -> Iterator[PackedWeights]:
        """Yields the weights in parts of at most `size` bytes. A larger tensor is a part by itself."""
        return host_parts(self, size)


def host_parts(
    tensors: Iterable[tuple[str, torch.Tensor]], size: int, *, whole_layers: bool = False
) -> Iterator[PackedWeights]:
    """Copies tensors to host memory, and yields them in parts of at most `size` bytes. A larger tensor stands alone.

    Copies from a GPU go into pinned memory, which PyTorch reuses once the caller has dropped the part.

    Args:
        whole_layers: a part ends only between two layers, so it may exceed `size` by one layer. Checkpoints of some
            architectures join several tensors of a layer into one.
    """
    part = PackedWeights()
    filled = 0
    last_layer = None
    for name, tensor in tensors:
        layer = found[1] if whole_layers and (found := re.search(LAYER, name)) else name
        if part and filled + tensor.nbytes > size and layer != last_layer:
            _wait_for_copies()
            yield part
            part = PackedWeights()
            filled = 0
        part.append((name, tensor.detach().contiguous().to("cpu", non_blocking=True)))
        filled += tensor.nbytes
        last_layer = layer
    _wait_for_copies()
    yield part


def _wait_for_copies() -> None:
    if torch.cuda.is_initialized():
        torch.cuda.current_stream().synchronize()


def _unpacked(parts: Any) -> PackedWeights:
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", message="The given NumPy array is not writable")
        return PackedWeights(
            (name, torch.from_numpy(raw).view(dtype).reshape(shape)) for name, raw, dtype, shape in parts
        )


def full_tensors(
    model: Any,
    zero_stage: int,
    *,
    dtype: torch.dtype | None = None,
    device: torch.device | str | None = None,
    merge: bool = True,
) -> Iterator[tuple[str, torch.Tensor]]:
    """`(name, full tensor)` of a DeepSpeed model's parameters and persistent buffers in a fixed order, a tied tensor
    once. Names are those in the model without an adapter, which is merged into what it yields, a tensor at a time.

    Args:
        dtype, device: the tensors are converted to these, unless None. Buffers, which nothing trains, keep their dtype.
        merge: merge the adapter in; otherwise yield the frozen weights. Quantised weights are dequantised, which
            needs a `dtype`.

    Under ZeRO-3 each step is a collective: all ranks must iterate to the end. What is yielded there is a copy, since
    ZeRO takes the gathered tensor apart again while the consumer still packs it. Below ZeRO-3 it may be the
    parameter itself, not to be written to.
    """
    quantised = quantised_layers(model)
    for name, parameter, layer in base_parameters(model):
        layer = layer if merge else None
        parts = [parameter, *(adapter_parameters(layer) if layer else ())]
        with gathered(parts, zero_stage):
            if layer:
                full = merged(layer, dtype or parameter.dtype)
            else:
                full = dense(quantised[id(parameter)]) if id(parameter) in quantised else parameter.detach()
            full = full.to(device=device, dtype=dtype, copy=zero_stage == 3)
        yield name, full
    for name, buffer in persistent_buffers(model):
        yield name, buffer.detach().to(device=device)


def adapter_tensors(model: Any, zero_stage: int) -> Iterator[tuple[str, torch.Tensor]]:
    """Yields `(name, full tensor)` for the adapter's parameters. Under ZeRO-3 all ranks must iterate to the end."""
    for name, parameter in model.named_parameters():
        if parameter.requires_grad:
            with gathered([parameter], zero_stage):
                full = parameter.detach().cpu().clone()
            yield as_plain_adapter(model, name, full)


def gathered(parameters: Sequence[torch.Tensor], zero_stage: int) -> Any:
    """Returns a context in which `parameters` are unsharded. Under ZeRO-3 all ranks must enter it."""
    if zero_stage < 3:
        return nullcontext()
    import deepspeed

    return deepspeed.zero.GatheredParameters(parameters)
