"""Rounding changed weights to half precision without losing the change.

A published weight is a bfloat16 number, and its neighbours are 0.4% to 0.8% away. Fine-tuning moves most weights by
less than half of that, so rounding to the nearest number puts them back:

    nearest     W ──δ──>·        |                 W⁺      all of δ is lost
    dithered    W ──δ──>· ± up to half of the gap  W⁺      W⁺ with the probability δ / (W⁺ - W), else W

This is stochastic rounding (Gupta et al., arXiv 1502.02551): right on average, and a layer adds up many weights. The
noise follows from an entry's place in its tensor alone, so it is the same on every device, rank and run.
"""

from __future__ import annotations

from enum import IntEnum
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import torch

PERIOD = 2_097_143
"""Entries after which the noise repeats, and which are worked on at a time. A prime, so that no two rows share it."""


class Noise(IntEnum):
    """A seed per use. With the same noise a second rounding would favour the weights that the first has changed."""

    training = 0
    merging = 1
    interpolating = 2


def dither(weight: torch.Tensor, dtype: torch.dtype, noise: Noise, start: int = 0) -> torch.Tensor:
    """Move each entry by less than half of the gap between numbers of `dtype`, so that `.to(dtype)` rounds it without
    bias. A number that `dtype` has is still rounded to itself. Does nothing where `dtype` is no half precision.

    Args:
        weight: float32 of any shape; changed in place if it is contiguous.
        start: for a part of a flattened tensor, the index of its first entry.

    Example: `dither(base.float() + change, torch.bfloat16, Noise.merging).bfloat16()`.
    """
    import torch

    if dtype.itemsize > 2:
        return weight
    weight, offsets = weight.contiguous(), _offsets(noise, dtype, weight.device)
    offsets = offsets.roll(-start) if start else offsets
    for part in weight.view(-1).split(PERIOD):
        # As integers, floats count in units of their own last place. Zero and infinity would turn into NaN.
        size = part.abs()
        part.view(torch.int32).add_(offsets[: len(part)] * ((size >= torch.finfo(dtype).tiny) & (size < torch.inf)))
    return weight


@cache
def _offsets(noise: Noise, dtype: torch.dtype, device: torch.device) -> torch.Tensor:
    """[PERIOD] int16, uniform, in units of float32's last place."""
    import torch

    half = int(torch.finfo(dtype).eps / torch.finfo(torch.float32).eps) // 2
    generator = torch.Generator().manual_seed(int(noise))
    return torch.randint(1 - half, half, (PERIOD,), generator=generator, dtype=torch.int16, device="cpu").to(device)
