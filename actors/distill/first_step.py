"""Takes Adam's first step in the learners and undoes it, to measure the learning rate (`raft_ray.distill.rate`).

The passes go through the DeepSpeed engine, so they fit wherever the training does. Every rank computes the same batch.
Rank 0 keeps the original weights and the gradient, and the other ranks wait for the weights that it moves. It computes
on its device, and keeps the copies in host memory only if the device has no room for them. The optimizer takes no part,
so the training is the same as that of learners which are told the rate.

Shapes: n answer tokens, V vocabulary.
"""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from actors.distill.probes import evaluating
from actors.engine.weights import gathered
from raft_ray.distill.step import Measures, random_state, set_random_state
from raft_ray.distill.student import Student, make_micro_batches
from raft_ray.models.devices import free_bytes
from raft_ray.models.head import Head, Pair
from raft_ray.models.prefix_tree import predicting_hidden, tree_depth
from raft_ray.models.prompts import EncodedRow
from raft_ray.models.rounding import Noise, dither

COPIES_SHARE = 1 / 3
"""The share of a GPU's free memory that the copies may take. The backward pass needs the rest."""


class FirstStep:
    """The `StepProbe` of a DeepSpeed engine that has not trained yet. All ranks call it together, with equal results.

    Args:
        general: the questions and answers on which the drift is measured.
        tokens: the limit of a micro-batch.
    """

    def __init__(self, engine: Any, general: Sequence[Pair], tokens: int) -> None:
        self._engine, self._general, self._tokens = engine, general, tokens
        self._zero_stage = engine.zero_optimization_stage()
        self._is_first = torch.distributed.get_rank() == 0
        self._trained = [each for each in engine.module.parameters() if each.requires_grad]
        self._gradients: dict[nn.Parameter, Tensor] = {}
        self._originals: dict[nn.Parameter, Tensor] = {}
        self._before_nV = self._logprobs()
        size = sum(getattr(each, "ds_numel", each.numel()) * each.element_size() for each in self._trained)
        self._store = engine.device if 2 * size <= COPIES_SHARE * free_bytes(engine.device) else torch.device("cpu")
        """The device of the original weights and the gradient."""
        for parameter in self._trained:
            with gathered([parameter], self._zero_stage):
                if self._is_first:
                    self._originals[parameter] = parameter.detach().to(self._store, copy=True)

    def aim(self, batch: Sequence[Pair]) -> float:
        """Takes the gradient of the batch's cross-entropy, without dropout, and returns its L1 norm."""
        from transformers.modeling_layers import GradientCheckpointingLayer

        engine, self._gradients = self._engine, {}
        rows = [EncodedRow(index, prompt, answer, []) for index, (prompt, answer) in enumerate(batch)]
        depth = tree_depth(engine.module.model)
        parts = make_micro_batches(
            rows, None, total=len(rows), tokens=self._tokens, share_prompt=False, tree_depth=depth
        )
        with evaluating(engine), torch.enable_grad(), ExitStack() as afterwards:
            afterwards.callback(set_random_state, random_state())
            for parameter in self._trained:
                afterwards.enter_context(parameter.register_hook(partial(self._divert, parameter)))
            for layer in engine.module.modules():
                if isinstance(layer, GradientCheckpointingLayer):
                    layer.training = True  # Otherwise it keeps its activations despite gradient checkpointing.
            for part in parts:
                engine.backward(Measures(*engine(part.to(engine.device))).cross_entropy)
        engine.zero_grad()
        engine.empty_partition_cache()
        norms = (each.to(engine.device).abs().sum(dtype=torch.float32) for each in self._gradients.values())
        return self._of_first_rank(sum(map(float, norms)))

    def drift(self, rate: float) -> float:
        """Returns the mean KL divergence of the general answers' tokens after a step at `rate`, which is above 0."""
        self._set_weights(partial(self._moved, rate))
        after_nV = self._logprobs()
        self._set_weights(self._originals.__getitem__)
        divergence = float((self._before_nV.exp() * (self._before_nV - after_nV)).sum(-1).mean())
        return max(self._of_first_rank(divergence), 1e-12)

    def _divert(self, parameter: nn.Parameter, gradient: Tensor) -> Tensor:
        """Adds a gradient to rank 0's sum. DeepSpeed gets zeros, which change nothing in its first real step."""
        if parameter in self._gradients:
            self._gradients[parameter] += gradient.to(self._store)
        elif self._is_first:
            self._gradients[parameter] = gradient.to(self._store, copy=True)
        return torch.zeros_like(gradient)

    def _moved(self, rate: float, parameter: nn.Parameter) -> Tensor:
        original = self._originals[parameter]
        if parameter not in self._gradients:  # No token has reached this expert.
            return original
        original, gradient = (each.to(parameter.device) for each in (original, self._gradients[parameter]))
        moved = original.float() - rate * gradient.sign().float()
        # A learner's master weights round in the same way.
        return dither(moved, parameter.dtype, Noise.training)

    @torch.no_grad()
    def _set_weights(self, weight_of: Callable[[nn.Parameter], Tensor]) -> None:
        """Gives each trained parameter on all ranks the value that `weight_of` returns on rank 0."""
        import deepspeed

        for parameter in self._trained:
            with deepspeed.zero.GatheredParameters([parameter], modifier_rank=0):
                if self._is_first:
                    parameter.copy_(weight_of(parameter))
            if self._zero_stage < 3:  # Under ZeRO-3, leaving that block has sent it.
                torch.distributed.broadcast(parameter.detach(), 0)

    def _logprobs(self) -> Tensor:
        def read(student: Student) -> Tensor:
            return Head.of(student.model).logits(predicting_hidden(student.model, self._general)).log_softmax(-1)

        with evaluating(self._engine):
            logprobs_nV = self._engine(read)
        self._engine.empty_partition_cache()  # ZeRO-3 has prefetched parameters, which could not be gathered.
        return logprobs_nV

    def _of_first_rank(self, value: float) -> float:
        sent = torch.tensor(value, dtype=torch.float64, device=self._engine.device)
        torch.distributed.broadcast(sent, 0)
        return float(sent)
