"""One optimizer step of RAFT: where the losses, λ, micro-batches and ranks meet.

Each micro-batch is forwarded once where λ is known before its losses: a constant, that of a drift budget, which follows
from the steps before, and none without distillation. λ of `EmaBalancer` needs the whole step's losses before the first
gradient that it weighs. So the micro-batches are first forwarded for their losses; after one all-reduce of two numbers
every rank has the same λ; then the gradients are taken, λ a constant. `two_pass` forwards without a graph first and
again with one (about a third more work), from the same random state, so that dropout hides the same; `keep_graph` keeps
all graphs, as is always done with a single micro-batch. With `distill.ema_lag`, λ is known from the step before.

Rehearsal rows add their part, of known weight: `L = L_SFT + λ L_KL + w L_rehearsal`, or under a drift budget
`L = L_SFT + λ (L_KL + w L_rehearsal)`. Either way the gradient is exactly that of the whole batch.

The engine is DeepSpeed's, or anything that has its call, `backward` and `step`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Generic, NamedTuple, TypeVar

import torch
from torch import Tensor

from raft_ray.config import LearnerConfig, Schedule
from raft_ray.distill.balancers import Balancer, BudgetBalancer, EmaBalancer
from raft_ray.distill.student import MEASURES, MicroBatch
from raft_ray.errors import RaftError

Scalar = TypeVar("Scalar", float, Tensor)


class Measures(NamedTuple, Generic[Scalar]):
    """The numbers that the student returns for one kind of rows."""

    cross_entropy: Scalar
    kl: Scalar
    drift: Scalar
    mass: Scalar

    @property
    def rehearsal_loss(self) -> Scalar:
        """One of the two terms is 0: rehearsal rows are sampled for the KL, or replayed for the cross-entropy."""
        return self.cross_entropy + self.kl


class _Totals(NamedTuple):
    """A step's sums over all micro-batches and ranks."""

    sft: float
    kl: float
    mass: float
    rehearsal: float
    drift: float


@dataclass(frozen=True)
class StepLosses:
    """A step's global losses, the same on every rank."""

    loss: float
    sft: float
    kl: float | None
    weight: float | None
    """λ."""
    topk_mass: float | None = None
    """The mean probability of the teacher's top K under the student."""
    rehearsal: float | None = None
    """The KL of the rehearsal rows, or their cross-entropy, not weighted; none in a step without any."""
    drift: float | None = None
    """The rehearsal rows' KL at T = 1, in nats per token; 0 of replayed ones."""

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
    rehearsal: Sequence[MicroBatch] = (),
    rehearsal_weight: float = 0.0,
    ranks: int,
    keep_graph: bool,
    reduce: Callable[[list[float]], list[float]],
    on_gradients: Callable[[], None] = lambda: None,
) -> StepLosses:
    """Take one optimizer step; equal numbers of micro-batches on every rank.

    Args:
        engine: `engine(batch)` gives `[4]`, the batch's weighted (SFT, KL, drift, mass), of which only the first two
            have gradients; it averages these over `ranks`. Four more follow if rehearsal rows have joined the batch.
        batches: this rank's micro-batches of rows with answers.
        balancer: gives λ, from the losses of these rows alone; a drift budget gives it from the drift of the steps
            before, to methods without distillation too, and takes in this step's.
        rehearsal: this rank's micro-batches of rehearsal rows.
        rehearsal_weight: w.
        keep_graph: keep the graphs of all micro-batches instead of forwarding twice.
        reduce: sums a list of numbers over ranks.
        on_gradients: called between the last backward pass and the optimizer's update.

    Raises `RaftError` for a loss that is not finite.
    """
    # ZeRO frees its gradients' buffer after each step. Activations that settle in that block would make it need two.
    torch.cuda.empty_cache()
    measured = [0.0] * (2 * MEASURES)  # The sums of the rows with answers, then those of the rehearsal rows.
    rehearses = bool(rehearsal) or any(batch.rehearsal is not None for batch in batches)
    uses_distillation = any(batch.responses is not None for batch in batches)
    budget = balancer if isinstance(balancer, BudgetBalancer) else None
    if budget:
        rehearsal_weight *= budget.weight

    def counted(batch: MicroBatch, first: int = 0) -> Tensor:
        losses = engine(batch)
        for i, value in enumerate(losses.detach().tolist(), first):
            measured[i] += value
        return losses

    for batch in rehearsal:
        # The engine averages over ranks, but the losses are parts of a sum.
        engine.backward(rehearsal_weight * Measures(*counted(batch, MEASURES)).rehearsal_loss * ranks)

    def again(batch: MicroBatch, state: dict[str, Tensor]) -> Tensor:
        set_random_state(state)
        return engine(batch)

    def reduced() -> _Totals:
        """The step's sums, before an update is made of them."""
        sums = reduce(list(measured))
        domain = Measures(*sums[:MEASURES])
        general = Measures(*sums[MEASURES:])
        totals = _Totals(domain.cross_entropy, domain.kl, domain.mass, general.rehearsal_loss, general.drift)
        if wrong := [f"{name}={value}" for name, value in totals._asdict().items() if not math.isfinite(value)]:
            raise RaftError(f"losses must be finite, got {', '.join(wrong)}; lower learner.lr")
        return totals

    # Each graph is made when its gradient is taken, and gone before the next.
    graphs: Iterable[Tensor] = map(counted, batches)
    totals: _Totals | None = None
    ema = balancer if uses_distillation and isinstance(balancer, EmaBalancer) else None
    if ema is None:
        weight = balancer.weight
    elif not ema.needs_losses:
        weight = ema.ratio()
    else:
        keeps = keep_graph or len(batches) == 1
        first, states = [], []
        with torch.set_grad_enabled(keeps):
            for batch in batches:
                states.append(random_state())
                first.append(counted(batch))
        graphs = _kept_graphs(engine, first) if keeps else map(again, batches, states)
        totals = reduced()
        weight = ema.update(totals.sft, totals.kl)
    for losses in graphs:
        domain = Measures(*losses[:MEASURES])
        loss = domain.cross_entropy + weight * domain.kl
        if len(losses) > MEASURES:
            loss = loss + rehearsal_weight * Measures(*losses[MEASURES:]).rehearsal_loss
        engine.backward(loss * ranks)
    if totals is None:
        totals = reduced()
        if ema:
            ema.update(totals.sft, totals.kl)
    if budget and rehearses:
        budget.update(totals.drift)
    on_gradients()
    engine.step()
    return StepLosses(
        loss=totals.sft + weight * totals.kl + rehearsal_weight * totals.rehearsal,
        sft=totals.sft,
        kl=totals.kl if uses_distillation else None,
        weight=weight if uses_distillation or budget else None,
        topk_mass=totals.mass if uses_distillation else None,
        rehearsal=totals.rehearsal if rehearses else None,
        drift=totals.drift if rehearses else None,
    )


def _kept_graphs(engine: Any, graphs: list[Tensor]) -> Iterator[Tensor]:
    """Yields and releases the graphs one by one.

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
