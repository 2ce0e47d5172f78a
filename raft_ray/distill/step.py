"""One optimizer step of RAFT: where the losses, λ, micro-batches and ranks meet.

Each micro-batch is forwarded once if its weights are known before the step. That is so in all streams but the user's
table, and there with a fixed λ and without distillation.

λ of `EmaBalancer` needs the whole step's losses before the first gradient that it weighs. So the table's micro-batches
are first forwarded for their losses, and after one all-reduce every rank has the same λ. Then the gradients are taken,
with λ as a constant. `two_pass` forwards without a graph first and again with one (about a third more work), from the
same random state, so that dropout hides the same. `keep_graph` keeps all graphs, as is always done with a single
micro-batch. With `distill.ema_lag`, λ is known from the step before.

The loss is the weighted sum over the streams (`raft_ray.config.streams`). Either way the gradient is exactly that of
the whole batch.

The engine is DeepSpeed's, or anything that has its call, `backward` and `step`.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, NamedTuple

import torch
from torch import Tensor

from raft_ray.config import LearnerConfig, Schedule
from raft_ray.config.streams import Stream
from raft_ray.distill.balancers import Balancer, EmaBalancer
from raft_ray.distill.student import MEASURES, MicroBatch
from raft_ray.errors import RaftError


class Measures[Scalar: (float, Tensor)](NamedTuple):
    """The student's losses and diagnostics on one stream.

    `drift` is the KL at temperature 1, and `mass` is the student's probability of the teacher's top-K tokens.
    """

    cross_entropy: Scalar
    kl: Scalar
    drift: Scalar
    mass: Scalar


@dataclass(frozen=True)
class StepLosses:
    """A step's global losses, the same on every rank. `sft`, `kl` and `topk_mass` are those of the user's table."""

    loss: float
    sft: float
    kl: float | None
    weight: float | None
    """λ."""
    topk_mass: float | None = None
    """The mean probability of the teacher's top K under the student."""
    drift: float | None = None
    """The KL at T = 1 of the stream that measures the drift, in nats per token; None in a step without that stream."""
    by_stream: Mapping[str, Measures[float]] = field(default_factory=dict)
    """The unweighted losses of each stream that the step had, by its name."""

    @property
    def ce_kl_ratio(self) -> float | None:
        """Cross-entropy over weighted KL (the paper's Fig. 2a): near 1 where λ balances them."""
        if self.kl is None or self.weight is None or self.kl * self.weight == 0:
            return None
        return self.sft / (self.weight * self.kl)


def train_step(
    engine: Any,
    batches: Sequence[MicroBatch],
    *,
    balancer: Balancer,
    ranks: int,
    keep_graph: bool,
    reduce: Callable[[list[float]], list[float]],
    on_gradients: Callable[[], None] = lambda: None,
) -> StepLosses:
    """Take one optimizer step; equal numbers of micro-batches on every rank.

    Args:
        engine: `engine(batch)` gives `[4]`, the batch's weighted (SFT, KL, drift, mass), of which only the first two
            have gradients; it averages these over `ranks`. Four more follow for each stream that has joined the batch.
        batches: this rank's micro-batches, beginning with the table's. Their streams are the same on every rank.
        balancer: gives λ from the table's losses.
        keep_graph: keep the graphs of all micro-batches instead of forwarding twice.
        reduce: sums a list of numbers over ranks.
        on_gradients: called between the last backward pass and the optimizer's update.

    Raises `RaftError` for a loss that is not finite.
    """
    table = batches[0].stream
    uses_distillation = batches[0].responses is not None
    ema = balancer if uses_distillation and isinstance(balancer, EmaBalancer) else None
    computed: list[tuple[MicroBatch, Tensor]] = []

    def weighted[Scalar: (float, Tensor)](stream: Stream, losses: Measures[Scalar], kl_weight: float) -> Scalar:
        of_kl = kl_weight if stream.balanced else stream.kl
        return stream.cross_entropy * losses.cross_entropy + of_kl * losses.kl

    def counted(batch: MicroBatch, losses: Tensor) -> Tensor:
        computed.append((batch, losses.detach()))  # Reading the values now would make the host wait for the GPU.
        return losses

    def backward(batch: MicroBatch, losses: Tensor, kl_weight: float = 0.0) -> None:
        parts = zip(batch.parts, losses.split(MEASURES), strict=True)
        # The engine averages over ranks, but the losses are parts of a sum.
        engine.backward(sum(weighted(part.stream, Measures(*values), kl_weight) for part, values in parts) * ranks)

    def again(batch: MicroBatch, state: dict[str, Tensor]) -> Tensor:
        set_random_state(state)
        return engine(batch)

    def reduced() -> dict[Stream, Measures[float]]:
        """Returns the step's sums over all micro-batches and ranks, by stream."""
        measured = {part.stream: [0.0] * MEASURES for batch in batches for part in batch.parts}
        for batch, losses in computed:
            for index, value in enumerate(losses.tolist()):
                measured[batch.parts[index // MEASURES].stream][index % MEASURES] += value
        sums = iter(reduce([value for values in measured.values() for value in values]))
        totals = {stream: Measures(*islice(sums, MEASURES)) for stream in measured}
        if wrong := [stream.name for stream, losses in totals.items() if not all(map(math.isfinite, losses))]:
            raise RaftError(f"losses must be finite, and those of {' and '.join(wrong)} are not; lower learner.lr")
        if ema and totals[table].cross_entropy < 0:
            raise RaftError("distill.loss: is negative, which would make λ negative; set distill.balance=fixed")
        return totals

    for batch in batches:
        if not batch.stream.balanced:
            backward(batch, counted(batch, engine(batch)))

    balanced = [batch for batch in batches if batch.stream.balanced]
    # Each graph is made when its gradient is taken, and gone before the next.
    graphs: Iterable[Tensor] = (counted(batch, engine(batch)) for batch in balanced)
    totals: dict[Stream, Measures[float]] | None = None
    if ema is None:
        kl_weight = balancer.weight
    elif not ema.needs_losses:
        kl_weight = ema.ratio()
    else:
        keeps = keep_graph or len(balanced) == 1
        first, states = [], []
        with torch.set_grad_enabled(keeps):
            for batch in balanced:
                states.append(random_state())
                first.append(counted(batch, engine(batch)))
        graphs = _kept_graphs(engine, first) if keeps else map(again, balanced, states, strict=False)
        totals = reduced()
        kl_weight = ema.update(totals[table].cross_entropy, totals[table].kl)
    for batch, losses in zip(balanced, graphs, strict=True):
        backward(batch, losses, kl_weight)
    if totals is None:
        totals = reduced()
        if ema:
            ema.update(totals[table].cross_entropy, totals[table].kl)
    drift = next((total.drift for stream, total in totals.items() if stream.measures_drift), None)
    on_gradients()
    engine.step()
    return StepLosses(
        loss=sum(weighted(stream, total, kl_weight) for stream, total in totals.items()),
        sft=totals[table].cross_entropy,
        kl=totals[table].kl if uses_distillation else None,
        weight=kl_weight if uses_distillation else None,
        topk_mass=totals[table].mass if uses_distillation else None,
        drift=drift,
        by_stream={stream.name: total for stream, total in totals.items()},
    )


def _kept_graphs(engine: Any, graphs: list[Tensor]) -> Iterator[Tensor]:
    """Yields the stored forward results of the micro-batches for their backward passes, releasing each in turn.

    ZeRO starts a new micro-step at each forward pass. Without one between two backward passes, it takes them for parts
    of the same pass, and stage 3 overwrites the gradients instead of adding them up.
    """
    begin_micro_step = getattr(getattr(engine, "optimizer", None), "clear_backward_seen_flag", lambda: None)
    while graphs:
        begin_micro_step()
        yield graphs.pop(0)


def learning_rate(config: LearnerConfig, step: int, steps: int) -> float:
    """Learning rate of optimizer step `step` (0-based) of `steps`: linear warm-up, then the schedule down to 0."""
    if step < config.warmup_steps:
        return config.lr * (step + 1) / (config.warmup_steps + 1)
    if config.schedule is Schedule.constant:
        return config.lr
    done = (step - config.warmup_steps) / max(1, steps - config.warmup_steps)
    if config.schedule is Schedule.linear:
        return config.lr * (1 - done)
    return config.lr * 0.5 * (1 + math.cos(math.pi * done))


def random_state() -> dict[str, Tensor]:
    """The state of this process's CPU generator and, where there is one, of the current GPU's."""
    on_gpu = {"cuda": torch.cuda.get_rng_state()} if torch.cuda.is_available() else {}
    return {"torch": torch.get_rng_state()} | on_gpu


def set_random_state(state: dict[str, Tensor]) -> None:
    """Go on from a `random_state`, also of a process that had a GPU where this one has none, or the other way round."""
    torch.set_rng_state(state["torch"])
    if "cuda" in state and torch.cuda.is_available():
        torch.cuda.set_rng_state(state["cuda"])
