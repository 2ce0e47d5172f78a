"""One optimizer step of RAFT: where the losses, λ, micro-batches and ranks meet.

Each micro-batch is forwarded once where λ is known before its losses: a constant, that of a drift budget, which follows
from the steps before, and none without distillation. λ of `EmaBalancer` needs the whole step's losses before the first
gradient that it weighs. So the micro-batches are first forwarded for their losses; after one all-reduce of two numbers
every rank has the same λ; then the gradients are taken, λ a constant. `two_pass` forwards without a graph first and
again with one (about a third more work), from the same random state, so that dropout hides the same; `keep_graph` keeps
all graphs, as is always done with a single micro-batch. With `distill.ema_lag`, λ is known from the step before.

Each other kind of rows adds a part, of known weight: `L = L_SFT + λ L_KL + w L_rehearsal`, or under a drift budget
`L = L_SFT + λ (L_KL + w L_rehearsal)`. Either way the gradient is exactly that of the whole batch.

The engine is DeepSpeed's, or anything that has its call, `backward` and `step`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any, Generic, NamedTuple, TypeVar

import torch
from torch import Tensor

from raft_ray.config import LearnerConfig, Schedule
from raft_ray.distill.balancers import Balancer, BudgetBalancer, EmaBalancer
from raft_ray.distill.student import MEASURES, MicroBatch
from raft_ray.errors import RaftError
from raft_ray.models.prompts import DOMAIN, REHEARSED

Scalar = TypeVar("Scalar", float, Tensor)


class Measures(NamedTuple, Generic[Scalar]):
    """The student's losses and diagnostics on one set of rows, such as the user's data or the rehearsal prompts.

    `drift` is the KL at temperature 1, and `mass` is the student's probability of the teacher's top-K tokens.
    """

    cross_entropy: Scalar
    kl: Scalar
    drift: Scalar
    mass: Scalar

    @property
    def rehearsal_loss(self) -> Scalar:
        """The sum of cross-entropy and KL, which is the loss on the rows that are rehearsed against forgetting.

        One of the terms is 0, since such rows are either sampled for the KL or replayed for the cross-entropy.
        """
        return self.cross_entropy + self.kl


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
    by_kind: Mapping[str, float] = field(default_factory=dict)
    """The unweighted loss of each kind of rows beside the domain's that the step had."""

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
    weights: Mapping[str, float] | None = None,
    ranks: int,
    keep_graph: bool,
    reduce: Callable[[list[float]], list[float]],
    on_gradients: Callable[[], None] = lambda: None,
) -> StepLosses:
    """Take one optimizer step; equal numbers of micro-batches on every rank.

    Args:
        engine: `engine(batch)` gives `[4]`, the batch's weighted (SFT, KL, drift, mass), of which only the first two
            have gradients; it averages these over `ranks`. Four more follow for each kind that has joined the batch.
        batches: this rank's micro-batches of rows with answers.
        balancer: gives λ, from the losses of these rows alone; a drift budget gives it from the drift of the steps
            before, to methods without distillation too, and takes in this step's.
        rehearsal: this rank's micro-batches of all other kinds of rows.
        rehearsal_weight: w of the kind `rehearsal`, unless `weights` has it.
        weights: w of each kind of rows beside the domain's, in the same order on every rank.
        keep_graph: keep the graphs of all micro-batches instead of forwarding twice.
        reduce: sums a list of numbers over ranks.
        on_gradients: called between the last backward pass and the optimizer's update.

    Raises `RaftError` for a loss that is not finite.
    """
    # ZeRO frees its gradients' buffer after each step. Activations that settle in that block would make it need two.
    torch.cuda.empty_cache()
    uses_distillation = any(batch.responses is not None for batch in batches)
    budget = balancer if isinstance(balancer, BudgetBalancer) else None
    factor = budget.weight if budget else 1.0
    kind_weights = {kind: factor * each for kind, each in {REHEARSED: rehearsal_weight, **(weights or {})}.items()}
    rehearsal = [replace(batch, kind=REHEARSED) if batch.kind == DOMAIN else batch for batch in rehearsal]
    present = {part.kind for batch in (*batches, *rehearsal) for part in batch.parts}
    measured = {kind: [0.0] * MEASURES for kind in (DOMAIN, *kind_weights)}

    def counted(batch: MicroBatch) -> Tensor:
        losses = engine(batch)
        for part, values in zip(batch.parts, losses.detach().split(MEASURES), strict=True):
            for i, value in enumerate(values.tolist()):
                measured[part.kind][i] += value
        return losses

    def backward(batch: MicroBatch, losses: Tensor, kl_weight: float = 0.0) -> None:
        terms = []
        for part, values in zip(batch.parts, losses.split(MEASURES), strict=True):
            own = Measures(*values)
            if part.kind == DOMAIN:
                terms.append(own.cross_entropy + kl_weight * own.kl)
            else:
                terms.append(kind_weights[part.kind] * own.rehearsal_loss)
        # The engine averages over ranks, but the losses are parts of a sum.
        engine.backward(sum(terms) * ranks)

    for batch in rehearsal:
        backward(batch, counted(batch))

    def again(batch: MicroBatch, state: dict[str, Tensor]) -> Tensor:
        set_random_state(state)
        return engine(batch)

    def reduced() -> dict[str, Measures[float]]:
        """Returns the step's sums over all micro-batches and ranks, by kind of rows."""
        sums = iter(reduce([value for values in measured.values() for value in values]))
        totals = {kind: Measures(*islice(sums, MEASURES)) for kind in measured}
        named = {"sft": totals[DOMAIN].cross_entropy, "kl": totals[DOMAIN].kl, "mass": totals[DOMAIN].mass}
        named |= {kind: totals[kind].rehearsal_loss for kind in kind_weights} | {"drift": totals[REHEARSED].drift}
        if wrong := [f"{name}={value}" for name, value in named.items() if not math.isfinite(value)]:
            raise RaftError(f"losses must be finite, got {', '.join(wrong)}; lower learner.lr")
        return totals

    # Each graph is made when its gradient is taken, and gone before the next.
    graphs: Iterable[Tensor] = map(counted, batches)
    totals: dict[str, Measures[float]] | None = None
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
        weight = ema.update(totals[DOMAIN].cross_entropy, totals[DOMAIN].kl)
    for batch, losses in zip(batches, graphs, strict=True):
        backward(batch, losses, weight)
    if totals is None:
        totals = reduced()
        if ema:
            ema.update(totals[DOMAIN].cross_entropy, totals[DOMAIN].kl)
    drift = totals[REHEARSED].drift if REHEARSED in present else None
    if budget and drift is not None:
        budget.update(drift)
    on_gradients()
    engine.step()
    domain = totals[DOMAIN]
    by_kind = {kind: totals[kind].rehearsal_loss for kind in kind_weights if kind in present}
    return StepLosses(
        loss=domain.cross_entropy + weight * domain.kl + sum(kind_weights[kind] * by_kind[kind] for kind in by_kind),
        sft=domain.cross_entropy,
        kl=domain.kl if uses_distillation else None,
        weight=weight if uses_distillation or budget else None,
        topk_mass=domain.mass if uses_distillation else None,
        rehearsal=by_kind.get(REHEARSED),
        drift=drift,
        by_kind=by_kind,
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
