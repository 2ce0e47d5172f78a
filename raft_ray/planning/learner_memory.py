"""Estimates a learner rank's memory for weights, gradients and optimizer states at each DeepSpeed ZeRO stage."""

from dataclasses import dataclass

from raft_ray.config import LearnerConfig, Offload, Optimizer

BUCKET = 500_000_000
"""The maximum number of elements in DeepSpeed's gradient reduction bucket."""
LIVE = 1_000_000_000
"""Parameters that ZeRO 3 keeps gathered at most (`stage3_max_live_parameters`)."""
PACKED_BYTES = 2**30
"""Most bytes of weights that an engine takes in at once, unless a single tensor is larger."""

_MOMENTS = {Optimizer.adamw: 8, Optimizer.adamw_8bit: 2, Optimizer.paged: 8}
"""The bytes of optimizer moments per trained parameter."""


@dataclass(frozen=True)
class LearnerBytes:
    """A learner rank's memory in bytes, without activations, from its second step on."""

    weights: int
    gradients: int
    optimizer: int
    reduction: int
    left: int = 0
    """The part of `gradients` that the backward pass itself leaves allocated, in the weights' dtype."""
    beside: int = 0
    """What lies beside activations while passes go on: DeepSpeed's bucket, and weights that ZeRO 3 has gathered."""
    host_weights: int = 0
    host_optimizer: int = 0
    """In host memory: offloaded or paged states, with what their steps on the CPU take."""


def learner_bytes(learner: LearnerConfig, total: int, trained: int, *, largest: int, half: bool) -> LearnerBytes:
    """Estimates one rank's memory under DeepSpeed 0.19.

    ZeRO stage 1 shards master weights and moments, stage 2 also gradients, and stage 3 also weights.

    Args:
        total: parameters, those that are frozen beside an adapter included.
        trained: parameters that have a gradient.
        largest: elements of the largest of those.
        half: weights of two bytes, for which the optimizer keeps masters in float32.
    """
    stage, ranks, optimizer, offload = learner.zero_stage, learner.num_workers, learner.optimizer, learner.offload
    width, share, bucket = 2 if half else 4, trained // (ranks if stage else 1), min(trained, BUCKET)
    left = beside = host_weights = host_optimizer = 0
    weights = total * width // (ranks if stage == 3 else 1)
    # ZeRO keeps masters of float32 weights, too.
    states = share * (_MOMENTS[optimizer] + 4 * (half or stage > 0))
    if stage == 0 and ranks == 1:
        # Nothing is reduced. In half precision each gradient moves to float32 as soon as it is computed.
        gradients, reduction, left = 4 * trained, 0, trained * width
    elif stage == 0:
        gradients = left = 4 * trained
        reduction = 4 * bucket
    elif stage == 1 and half:
        # Added up in float32 over micro-batches, from gradients in bfloat16; ranks exchange a copy in bfloat16.
        gradients, reduction, left = 6 * trained, 2 * trained, 2 * trained
    elif stage == 3:
        gradients, reduction = 4 * share + width * bucket, 4 * share
        beside = width * min(total, LIVE) if ranks > 1 else 0
    else:
        # The norm is taken in float64, a tensor at a time.
        gradients, reduction = 4 * (share if stage == 2 else trained), max(8 * largest, width * bucket)
        beside = width * bucket
    if optimizer is Optimizer.paged:
        states, host_optimizer = states - 8 * share, 8 * share
    elif Offload.optimizer in offload:
        # The CPU has the step's gradients beside masters and moments.
        states, host_optimizer = 0, states + 4 * share
        if stage == 2:
            # They are added up on the GPU, in half precision; new weights go back through a buffer.
            added_up = 0 if half else gradients
            gradients, host_optimizer = gradients - added_up, host_optimizer + width * share + added_up
            # Masters, gradients and that buffer are pinned beside a GPU, which PyTorch does in powers of two.
            pinned = (4 * share, 4 * share, width * share) if learner.num_gpus else ()
            host_optimizer += sum(2 ** (size - 1).bit_length() - size for size in pinned)
        else:
            gradients, reduction, host_optimizer = gradients - 4 * share, 0, host_optimizer + 4 * share
        if Offload.parameters in offload:
            weights, host_weights, beside = 0, weights, width * min(total, LIVE)
    return LearnerBytes(weights, gradients, states, reduction, left, beside, host_weights, host_optimizer)
