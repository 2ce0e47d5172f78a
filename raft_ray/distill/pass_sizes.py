"""Fits a step's passes into the memory that a GPU has left.

Each step takes the fastest form that fits:

1. Micro-batches are as large as the activations of all layers allow, since each pass costs the host the same time.
2. If λ waits for the whole step's losses, all its graphs are kept. As few layers are checkpointed as that needs.
3. If the graphs do not fit even with all layers checkpointed, each micro-batch is forwarded twice.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from raft_ray.config import Graphs, LearnerConfig, Offload, TeacherConfig
from raft_ray.config.training import PASS_TOKENS
from raft_ray.distill.head_products import chunk_positions
from raft_ray.models.head import Head, decoder_of, last_hidden

MIN_TOKENS, MAX_TOKENS = 128, 32768
"""The limits of a micro-batch. A longer row stands alone."""
LIVE_LAYERS = 3
"""The backward pass through one layer needs as much memory as the activations of this many."""
LOGIT_COPIES = 5
"""A chunk's loss holds this many float32 tensors of the size of its logits."""
MAX_SCORING_TOKENS = 16384
"""A larger pass of a teacher is no faster."""
SCORING_WIDTHS = 32
"""A pass without gradients holds about this many vectors of the hidden size for each token."""
_TRIAL_TOKENS = 32


@dataclass(frozen=True)
class PassCosts:
    """The bytes that a model's forward and backward pass takes beside weights, gradients and optimizer states."""

    layers: int
    """The number of layers that the backward pass goes through."""
    per_layer: float
    """The activations that one such layer keeps for one token."""
    per_checkpoint: float
    """The same for a layer that is checkpointed."""
    per_batch: float
    """The gradients of the output head, which each micro-batch holds until its backward pass."""
    logits: float
    """The peak of the losses' chunks."""

    def need(self, batches: Sequence[int], checkpointed: int) -> float:
        """Returns the peak bytes while the graphs of micro-batches with these token counts exist together."""
        kept = (self.layers - checkpointed) * self.per_layer + checkpointed * self.per_checkpoint
        passing = self.logits + max(batches) * LIVE_LAYERS * self.per_layer
        return sum(batches) * kept + len(batches) * self.per_batch + passing

    def tokens(self, room: float, checkpointed: int) -> int:
        """Returns the most tokens of a single micro-batch that fit into `room` bytes."""
        fixed = self.need([0], checkpointed)
        return max(0, int((room - fixed) / (self.need([1], checkpointed) - fixed)))


class PassPlan(NamedTuple):
    """How a step's micro-batches are computed."""

    checkpointed: int
    """The number of layers that are computed again in the backward pass."""
    keeps_graphs: bool
    need: float
    """The expected peak in bytes."""


def micro_batch_tokens(learner: LearnerConfig, costs: PassCosts, room: float) -> int:
    """Returns the token limit of a micro-batch, for a learner with `room` bytes for its passes."""
    fewest, most = _checkpoint_range(learner, costs)
    # Checkpointing costs less than many small passes do.
    tokens = max(costs.tokens(room, fewest), min(PASS_TOKENS, costs.tokens(room, most)), MIN_TOKENS)
    return min(tokens, learner.max_tokens_per_microbatch or MAX_TOKENS)


def plan_passes(
    learner: LearnerConfig, costs: PassCosts, room: float, *, largest: int, waiting: Sequence[int]
) -> PassPlan:
    """Returns the fastest plan for a step that fits into `room` bytes, or else the smallest.

    Args:
        largest: the tokens of the step's largest micro-batch.
        waiting: the tokens of each micro-batch whose gradient waits for λ.
    """
    fewest, most = _checkpoint_range(learner, costs)

    def fitted(*groups: Sequence[int]) -> PassPlan:
        for checkpointed in range(fewest, most + 1):
            if (need := max(costs.need(group, checkpointed) for group in groups)) <= room:
                break
        return PassPlan(checkpointed, len(groups) > 1, need)

    if len(waiting) > 1 and learner.graphs is not Graphs.two_pass:
        kept = fitted([largest], waiting)
        if kept.need <= room or learner.graphs is Graphs.keep_graph:
            return kept
    return fitted([largest])


def _checkpoint_range(learner: LearnerConfig, costs: PassCosts) -> tuple[int, int]:
    """Returns the fewest and the most layers that the config allows to checkpoint."""
    # Without checkpoints, offloading would also move the weights that each layer saves.
    is_forced = learner.gradient_checkpointing or Offload.activations in learner.offload
    return costs.layers if is_forced else 0, 0 if learner.gradient_checkpointing is False else costs.layers


def scoring_tokens(teacher: TeacherConfig, model: Any) -> int:
    """Returns the token limit of a teacher's pass. On a GPU it may take half of the memory that is free now."""
    if teacher.tokens or not (weight := model.get_output_embeddings().weight).is_cuda:
        return teacher.planned_tokens
    free, total = torch.cuda.mem_get_info(weight.device)
    allowed = total * torch.cuda.get_per_process_memory_fraction(weight.device)
    room = min(allowed, free + torch.cuda.memory_reserved(weight.device)) - torch.cuda.memory_allocated(weight.device)
    per_token = SCORING_WIDTHS * model.config.get_text_config().hidden_size * weight.element_size()
    return min(max(int(room / 2 / per_token), MIN_TOKENS), MAX_SCORING_TOKENS)


def trained_layers(model: Any) -> list[Any]:
    """Returns the decoder's layers that can be checkpointed, from the lowest that the backward pass reaches."""

    def is_trained(module: nn.Module) -> bool:
        return any(parameter.requires_grad for parameter in module.parameters())

    layers = _layers(model)
    if is_trained(model.get_input_embeddings()):
        return layers
    return layers[next((index for index, layer in enumerate(layers) if is_trained(layer)), 0) :]


def uncheckpoint_frozen(model: Any) -> None:
    """Stops checkpointing the layers below the lowest trained one, which keep no activations in any case."""
    for layer in set(_layers(model)) - set(trained_layers(model)):
        layer.gradient_checkpointing = False


def _layers(model: Any) -> list[Any]:
    from transformers.modeling_layers import GradientCheckpointingLayer

    return [each for each in decoder_of(model).modules() if isinstance(each, GradientCheckpointingLayer)]


def checkpoint_lowest(layers: Sequence[Any], count: int) -> None:
    """Checkpoints the first `count` of `trained_layers`, whose backward passes come when the others are freed."""
    for index, layer in enumerate(layers):
        if layer.gradient_checkpointing != (index < count):
            layer.gradient_checkpointing = index < count


def measure_costs(model: Any) -> PassCosts:
    """Measures the activations that a model in training keeps, from the difference between two short passes."""
    layers, head = trained_layers(model), Head.of(model)
    were_checkpointed = [layer.gradient_checkpointing for layer in layers]
    checkpoint_lowest(layers, 0)
    short, long = (_saved_bytes(model, tokens) for tokens in (_TRIAL_TOKENS, 2 * _TRIAL_TOKENS))
    for layer, was_checkpointed in zip(layers, were_checkpointed, strict=True):
        layer.gradient_checkpointing = was_checkpointed
    count = max(1, len(layers))
    per_layer = max(1.0, (long - short) / _TRIAL_TOKENS / count)
    costs = PassCosts(
        layers=count,
        per_layer=per_layer,
        per_checkpoint=head.weight.shape[1] * head.weight.element_size(),
        per_batch=2 * head.weight.nbytes * head.weight.requires_grad,
        logits=LOGIT_COPIES * 4 * head.rows * chunk_positions(head, on_gpu=True),
    )
    return costs if any(were_checkpointed) else replace(costs, per_checkpoint=per_layer)


@torch.enable_grad()
def _saved_bytes(model: Any, tokens: int) -> int:
    """Returns the bytes of all storages that a pass over `tokens` tokens saves for its backward pass."""
    storages: dict[int, torch.UntypedStorage] = {}

    def note(tensor: Tensor) -> None:
        # Holding the storage keeps its address from being used again.
        storages[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage()

    device = model.get_input_embeddings().weight.device
    ids = torch.arange(tokens, device=device)[None] % model.config.get_text_config().vocab_size
    with torch.autograd.graph.saved_tensors_hooks(note, lambda _: torch.empty(0)):
        last_hidden(model, ids)
    return sum(storage.nbytes() for storage in storages.values())
