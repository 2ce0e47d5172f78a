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
"""The period of the rounding noise, and the chunk size, in entries. It is prime so that rows get different noise."""


class Noise(IntEnum):
    """The random seeds for stochastically rounding weights to half precision, one per operation that rounds.

    They differ because, with equal noise, a second rounding would favour the weights that the first changed.
    """

    training = 0
    merging = 1
    interpolating = 2


def dither(weight: torch.Tensor, dtype: torch.dtype, noise: Noise, start: int = 0) -> torch.Tensor:
    """Adds noise to `weight` so that a following `.to(dtype)` performs unbiased stochastic rounding.

    Each entry moves by less than half the spacing of `dtype`, so representable values still round to themselves. Does
    nothing unless `dtype` is half precision.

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
        # Adding to the integer view moves a float by that many ULPs. Skip zero and infinity, which would become NaN.
        size = part.abs()
        part.view(torch.int32).add_(offsets[: len(part)] * ((size >= torch.finfo(dtype).tiny) & (size < torch.inf)))
    return weight


@cache
def _offsets(noise: Noise, dtype: torch.dtype, device: torch.device) -> torch.Tensor:
    """Returns `PERIOD` random int16 offsets for rounding float32 weights stochastically to `dtype`, seeded by `noise`.

    An offset counts steps between adjacent float32 values. Offsets are uniform within half a step of `dtype` each way.
    """
    import torch

    half = int(torch.finfo(dtype).eps / torch.finfo(torch.float32).eps) // 2
    generator = torch.Generator().manual_seed(int(noise))
    return torch.randint(1 - half, half, (PERIOD,), generator=generator, dtype=torch.int16, device="cpu").to(device)
