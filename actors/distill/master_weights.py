"""The optimizer of a learner in bfloat16 without ZeRO, which is the cheapest configuration for a single GPU.

DeepSpeed's own wrapper for that case adds gradients up in bfloat16, waits for the GPU once per tensor, and spends
Adam's first step on zeros. This subclass keeps its master weights and its checkpoint format, and replaces the update.
"""

from functools import partial
from typing import Any

import torch
from deepspeed.runtime.fp16.unfused_optimizer import FP16_UnfusedOptimizer
from torch import Tensor

from raft_ray.models.rounding import Noise, dither


class MasterWeights(FP16_UnfusedOptimizer):
    """Updates float32 copies of the trained weights, and rounds them to the model's precision after each step.

    A single rank moves each gradient to its master as soon as the backward pass has computed it, so micro-batches add
    up in float32. Several ranks do so after DeepSpeed has averaged their gradients.
    """

    def initialize_optimizer_states(self) -> None:
        """Dithers the masters, as `dither_masters` does under ZeRO. The first update creates Adam's moments."""
        self.weights = [weight for group in self.fp16_groups for weight in group]
        self.masters = [master for group in self.fp32_groups for master in group]
        for weight, master in zip(self.weights, self.masters, strict=True):
            master.data = dither(master.data, weight.dtype, Noise.training)
            if torch.distributed.get_world_size() == 1:
                weight.register_post_accumulate_grad_hook(partial(_move_gradient, master))

    @torch.no_grad()
    def step(self, closure: Any = None) -> bool:
        """Clips the gradients and updates the weights. Returns True if it skipped gradients that are not finite."""
        for weight, master in zip(self.weights, self.masters, strict=True):
            if weight.grad is not None:
                _move_gradient(master, weight)
            elif master.grad is None:  # No token has reached this expert. Its moments decay, as under ZeRO.
                master.grad = torch.zeros_like(master)
        norm = torch.nn.utils.get_total_norm([master.grad for master in self.masters])
        self._global_grad_norm = float(norm)
        self.overflow = not norm.isfinite()
        if self.overflow:
            return True
        if self._global_grad_norm > self.clip_grad:
            torch.nn.utils.clip_grads_with_norm_(self.masters, self.clip_grad, norm)
        self.optimizer.step()
        torch._foreach_copy_(self.weights, self.masters)
        return False

    def zero_grad(self, set_to_none: bool = True) -> None:
        """Frees all gradients, so that the next forward pass can use their memory."""
        for tensor in (*self.weights, *self.masters):
            tensor.grad = None


def _move_gradient(master: Tensor, weight: Tensor) -> None:
    assert weight.grad is not None
    if master.grad is None:
        master.grad = weight.grad.to(master.dtype, copy=True)
    else:
        master.grad += weight.grad
    weight.grad = None
