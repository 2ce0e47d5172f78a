"""Combines numbers over the learners' ranks, so that all of them decide alike."""

from dataclasses import dataclass

import torch


@dataclass(frozen=True)
class Ranks:
    """The `count` ranks of a training, each with its own `device`. Every rank must make the same calls."""

    count: int
    device: torch.device

    def max(self, number: int) -> int:
        """Returns the maximum of `number` over all ranks."""
        if self.count == 1:
            return number
        found = torch.tensor(number, device=self.device)
        torch.distributed.all_reduce(found, op=torch.distributed.ReduceOp.MAX)
        return int(found)

    def sum(self, values: list[float]) -> list[float]:
        """Returns the sums of `values` over all ranks."""
        if self.count == 1:
            return values
        total = torch.tensor(values, dtype=torch.float64, device=self.device)
        torch.distributed.all_reduce(total)
        return total.tolist()
