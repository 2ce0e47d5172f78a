"""The losses of RAFT's stage 2 and the balance between them (arXiv 2606.00147, Eqs. 5 and 8-12).

Shapes: B rows, L positions, n positions of all rows in one list, K tokens kept by the teacher, V vocabulary,
D hidden size. A reduction is always "mean over a row's tokens, then mean over rows that have any" (Eq. 10);
`token_weights` turns a mask into the weights that do it. Micro-batches and ranks add up parts, whose weights are of the
whole batch.
"""

from __future__ import annotations

import math
from functools import partial

import torch
from torch import Tensor

from raft_ray.config import Balance, DistillConfig, Loss
from raft_ray.distill.head_products import CHUNK_SIZE, prefers_sparse, selected_logits, sum_over_chunks
from raft_ray.models.head import Head

MASS_POSITIONS = 64
"""Where the KL is computed from sparse products, the mass is estimated from this many positions."""
EAFT_TOP_K = 20
"""Of the student's tokens, how many EAFT's entropy is of."""


def token_weights(mask: Tensor) -> Tensor:
    """Weights under which a plain sum over positions is the mean over tokens, then over rows that have any: of `mask`,
    [B, L] bool or 0/1, the positions that count, [B, L] float32."""
    mask = mask.to(torch.float32)
    lengths = mask.sum(-1, keepdim=True)
    return mask / lengths.clamp(min=1) / (lengths > 0).sum().clamp(min=1)


def front_loaded(tokens: int, share: float) -> list[float]:
    """The weights of an answer's tokens t = 1 .. T in a rehearsal row's loss, over those of the plain mean:
    `1 - a + a T / (t H_T)`, where a is `share` and `H_T = Σ 1/t`. Their mean is 1.

    The cross-entropy of a three-token answer puts a third of its weight on the first token, the mean over a general
    answer of 128 tokens less than a hundredth; so the domain decides how every answer begins. With a = 0.5 the first of
    128 tokens weighs 12.3 and the last 0.59.
    """
    harmonic = sum(1 / t for t in range(1, tokens + 1))
    return [1 - share + share * tokens / (t * harmonic) for t in range(1, tokens + 1)]


def topk_kl(
    student_logits: Tensor, teacher_ids: Tensor, teacher_logprobs: Tensor, mask: Tensor, temperature: float
) -> Tensor:
    """What `topk_kl_from_hidden` computes, of whole logits: for programs that have them, and to be compared with.

    Args:
        student_logits: [B, L, V].
        teacher_ids, teacher_logprobs: [B, L, K], as there.
        mask: [B, L] bool or 0/1, the positions that count.

    Returns a float32 scalar.

    Example:
        >>> teacher = torch.tensor([[[0.6, 0.2, 0.1, 0.1]]]).log().topk(2)  # 3/4 and 1/4 of its two tokens
        >>> undecided = torch.zeros(1, 1, 4)
        >>> topk_kl(undecided, teacher.indices, teacher.values, torch.ones(1, 1), temperature=1.0)
        tensor(0.1308)
    """
    weight = token_weights(mask)
    return _weighted_kl(temperature, student_logits, teacher_ids, teacher_logprobs, weight, weight)[0]


def topk_kl_from_hidden(
    hidden: Tensor,
    head_weight: Tensor,
    teacher_ids: Tensor,
    teacher_logprobs: Tensor,
    token_weight: Tensor,
    temperature: float,
    chunk_size: int = CHUNK_SIZE,
    head: Head | None = None,
) -> Tensor:
    """Top-K temperature KL, Eqs. 8-10: `T² · mean_i mean_t KL(q̃ ‖ p̃)`, both renormalised on the teacher's set.
    `K ≥ V` gives the full-vocabulary KL.

    Args:
        hidden: [n, D] the student's last hidden states at the positions that predict response tokens, n ≥ 1.
        head_weight: [V, D] of the output head.
        teacher_ids: [n, K] integer.
        teacher_logprobs: [n, K] the teacher's log-probabilities at temperature 1, or its raw logits (the
            renormalisation cancels any shift). A padded slot holds `-inf`; its id may be anything in range.
        token_weight: [n] float, see `token_weights`; a position of weight 0 is ignored.
        temperature: T > 0.
        chunk_size: positions that have logits at once.
        head: what `head_weight` belongs to, where logits have a bias, a scale or a soft cap.

    Returns a float32 scalar.

    Example:
        >>> mask = torch.tensor([[True, False]])
        >>> hidden_BLD, head_VD = torch.zeros(1, 2, 8), torch.ones(4, 8)
        >>> ids, logprobs = torch.tensor([[0, 1]]), torch.tensor([[0.6, 0.2]]).log()
        >>> topk_kl_from_hidden(hidden_BLD[mask], head_VD, ids, logprobs, token_weights(mask)[mask], temperature=1.0)
        tensor(0.1308)
    """
    targets = (teacher_ids, teacher_logprobs, token_weight)
    return measured_kl(hidden, head or Head(head_weight), *targets, temperature, chunk_size)[0]


def measured_kl(
    hidden: Tensor,
    head: Head,
    teacher_ids: Tensor,
    teacher_logprobs: Tensor,
    token_weight: Tensor,
    temperature: float,
    chunk_size: int = CHUNK_SIZE,
    loss_weight: Tensor | None = None,
) -> Tensor:
    """[3] float32: what `topk_kl_from_hidden` computes, and without gradients the same KL at T = 1 (drift) and the
    probability of the teacher's set under the student (mass). `loss_weight`, [n] float, takes the place of
    `token_weight` in the loss alone, so that the drift stays in nats per token."""
    weights = token_weight, token_weight if loss_weight is None else loss_weight
    if not prefers_sparse(head, teacher_ids.shape[-1]):
        kl = partial(_weighted_kl, temperature)
        return sum_over_chunks(kl, head, chunk_size, hidden, teacher_ids, teacher_logprobs, *weights)
    loss, drift = _selected_kl(temperature, selected_logits(head, hidden, teacher_ids), teacher_logprobs, *weights)
    with torch.no_grad():
        counted = token_weight.nonzero()[:, 0]
        sample, weight = counted, token_weight[counted]
        if len(counted) > MASS_POSITIONS:  # Each position is drawn in proportion to its weight.
            share = weight.sum() / MASS_POSITIONS
            sample = counted[torch.searchsorted(weight.cumsum(0), (torch.arange(MASS_POSITIONS) + 0.5) * share)]
            weight = share.expand(MASS_POSITIONS)
        mass = _weighted_mass(head.logits(hidden[sample]), teacher_ids[sample], teacher_logprobs[sample], weight)
    return torch.stack([loss, drift, mass])


def _weighted_kl(
    temperature: float,
    logits: Tensor,
    teacher_ids: Tensor,
    teacher_logprobs: Tensor,
    token_weight: Tensor,
    loss_weight: Tensor,
) -> Tensor:
    """`measured_kl` of logits [..., V]."""
    selected = logits.gather(-1, teacher_ids.long())
    loss, drift = _selected_kl(temperature, selected, teacher_logprobs, token_weight, loss_weight)
    return torch.stack([loss, drift, _weighted_mass(logits, teacher_ids, teacher_logprobs, token_weight)])


@torch.no_grad()
def _weighted_mass(logits: Tensor, teacher_ids: Tensor, teacher_logprobs: Tensor, token_weight: Tensor) -> Tensor:
    """Returns the weighted sum of the probability that logits [..., V] give the teacher's tokens."""
    probabilities = logits.float().softmax(-1).gather(-1, teacher_ids.long())
    counts = (teacher_logprobs != -math.inf) & (token_weight != 0).unsqueeze(-1)
    return (token_weight * torch.where(counts, probabilities, 0.0).sum(-1)).sum()


def _selected_kl(
    temperature: float, selected: Tensor, teacher_logprobs: Tensor, token_weight: Tensor, loss_weight: Tensor
) -> tuple[Tensor, Tensor]:
    """Returns the loss and the drift, given the student's logits [..., K] of the teacher's tokens."""
    # A position that does not count may hold anything, NaN included: it must touch neither value nor gradient.
    keep = (token_weight != 0).unsqueeze(-1)
    teacher = torch.where(keep, teacher_logprobs.float(), 0.0)
    student = torch.where(keep, selected.float(), 0.0)
    padded = teacher == -math.inf
    # Low enough to have no probability; the difference of two infinities would be no number.
    teacher, student = (each.masked_fill(padded, -1e9) for each in (teacher, student))

    def kl(temperature: float, weight: Tensor) -> Tensor:
        log_q, log_p = ((each / temperature).log_softmax(-1) for each in (teacher, student))
        found = torch.nn.functional.kl_div(log_p, log_q, reduction="none", log_target=True).sum(-1)
        # Where both agree, rounding would make it negative, and λ with it.
        return (weight * found).sum().clamp(min=0)

    loss = temperature**2 * kl(temperature, loss_weight)
    with torch.no_grad():
        return loss, kl(1.0, token_weight)


def sft_loss(
    hidden: Tensor,
    head_weight: Tensor,
    labels: Tensor,
    token_weight: Tensor,
    chunk_size: int = CHUNK_SIZE,
    head: Head | None = None,
    loss: Loss = Loss.ce,
) -> Tensor:
    """Cross-entropy of the answer's tokens, Eq. 5.

    Args:
        hidden: [n, D] hidden states at the positions that predict answer tokens.
        head_weight: [V, D].
        labels: [n] integer, the answer's tokens.
        token_weight: [n] float, see `token_weights`.
        chunk_size, head: as in `topk_kl_from_hidden`.
        loss: what each token's cross-entropy is weighted with beside `token_weight`.

    Returns a float32 scalar.

    Example:
        >>> sft_loss(torch.zeros(2, 8), torch.ones(4, 8), torch.tensor([3, 0]), torch.tensor([0.5, 0.5]))  # log 4
        tensor(1.3863)
    """
    cross_entropy = partial(_weighted_cross_entropy, loss)
    return sum_over_chunks(cross_entropy, head or Head(head_weight), chunk_size, hidden, labels, token_weight)


def _weighted_cross_entropy(loss: Loss, logits: Tensor, labels: Tensor, token_weight: Tensor) -> Tensor:
    losses = torch.nn.functional.cross_entropy(logits, labels.long(), reduction="none")
    if loss is Loss.dft:
        token_weight = token_weight * (-losses.detach()).exp()
    if loss is Loss.eaft:
        top = logits.detach().topk(min(EAFT_TOP_K, logits.shape[-1])).values.log_softmax(-1)
        token_weight = token_weight * -(top.exp() * top).sum(-1) / math.log(EAFT_TOP_K)
    return (losses * token_weight).sum()


class Balancer:
    """λ of `L = L_SFT + λ L_KL`: a constant here, and what the losses make of it in the classes below."""

    _kept: tuple[str, ...] = ()
    """Names of what checkpoints hold."""

    def __init__(self, weight: float) -> None:
        self.weight = weight
        """λ of the next step, where it is known before that one's losses."""

    @property
    def lr_factor(self) -> float:
        """What the learning rate of the next step is multiplied with."""
        return 1.0

    def state_dict(self) -> dict[str, float]:
        return {name: getattr(self, name) for name in self._kept}

    def load_state_dict(self, state: dict[str, float]) -> None:
        vars(self).update(state)


class EmaBalancer(Balancer):
    """λ of `L = L_SFT + λ L_KL` from the losses' bias-corrected moving averages, Eqs. 11-12.

    `m_k ← β m_k + (1-β) L_k`, `m̂_k = m_k / (1-β^s)`, `λ = m̂_SFT / (m̂_KL + ε)`.

    Feed it losses that are averaged over the whole step (all ranks, all micro-batches), so that λ is one number.

    Args:
        beta: β in [0, 1).
        eps: ε.
        max_lambda: cap on λ; a KL near 0 makes the ratio explode.
        lags: a step takes the λ of the step before, which departs from Eq. 11. The first step has its own.

    Example:
        >>> balancer = EmaBalancer(beta=0.5)
        >>> [round(balancer.update(sft, kl=0.5), 3) for sft in (2.0, 0.5)]
        [4.0, 2.0]
    """

    _kept = ("steps", "sft", "kl")

    def __init__(
        self, beta: float = 0.9, eps: float = 1e-8, max_lambda: float | None = None, lags: bool = False
    ) -> None:
        if not 0 <= beta < 1:
            raise ValueError(f"beta={beta}: must be in [0, 1)")
        super().__init__(0.0)
        self.beta = beta
        self.eps = eps
        self.lags = lags
        self.max_lambda: float | None = math.inf if max_lambda is None else max_lambda
        self.steps, self.sft, self.kl = 0, 0.0, 0.0

    def update(self, sft: float, kl: float) -> float:
        """Take in the losses of step s = 1, 2, ... and return that step's λ, a constant for the gradient. Raises
        `ValueError` for a loss that is not finite, before it can poison the averages."""
        if not (math.isfinite(sft) and math.isfinite(kl)):
            raise ValueError(f"losses must be finite, got sft={sft}, kl={kl}")
        self.steps += 1
        self.sft = self.beta * self.sft + (1 - self.beta) * sft
        self.kl = self.beta * self.kl + (1 - self.beta) * kl
        return self.ratio()

    @property
    def needs_losses(self) -> bool:
        """Whether the next step's λ depends on that step's own losses."""
        return not (self.lags and self.steps)

    def ratio(self) -> float:
        """Returns λ from the averages so far. At least one step must have been taken in."""
        correction = 1 - self.beta**self.steps
        ratio = (self.sft / correction) / (self.kl / correction + self.eps)
        return ratio if self.max_lambda is None else min(ratio, self.max_lambda)


class BudgetBalancer(Balancer):
    """λ of `L = L_SFT + λ (L_KL + w L_rehearsal)`, steered so that the drift stays at a budget.

    As the adaptive KL coefficient of PPO (arXiv 1909.08593, 2.2), λ grows while the drift's bias-corrected moving
    average m̂ is above the budget and shrinks while it is below. Since the drift answers tens of steps later, λ also
    follows the error's change, which brakes before the budget is reached:
    `e_s = min(m̂_s / budget - 1, 1)`, `log λ_{s+1} = log λ_s + 0.05 e_s + (e_s - e_{s-1})`, with `λ_1 = 1`, `e_0 = -1`.

    Above λ = 1 the learning rate is divided by √λ as well. AdamW's steps have the same size at any λ, and their noise
    alone is a drift that no weight brings down (docs/results.md).

    Feed it the drift of the whole step (all ranks, all micro-batches), so that λ is one number.

    Args:
        budget: nats per token, above 0.
        beta: β of the moving average, in [0, 1).
        max_lambda: cap on λ; none is 1000. The floor is 0.01, from which λ can come back.
    """

    _kept = ("steps", "drift", "weight")

    def __init__(self, budget: float, beta: float = 0.9, max_lambda: float | None = None) -> None:
        self.max_lambda = 1000.0 if max_lambda is None else max_lambda
        super().__init__(min(1.0, self.max_lambda))
        self.budget = budget
        self.beta = beta
        self.steps, self.drift = 0, 0.0

    @property
    def mean(self) -> float:
        """m̂, in nats per token; 0 before the first step."""
        return self.drift / (1 - self.beta**self.steps) if self.steps else 0.0

    @property
    def lr_factor(self) -> float:
        return min(1.0, self.weight**-0.5)

    def update(self, drift: float) -> None:
        """Take in the drift of a step, in nats per token. Raises `ValueError` for one that is not finite."""
        if not math.isfinite(drift):
            raise ValueError(f"the drift must be finite, got {drift}")
        before = self._error()
        self.steps += 1
        self.drift = self.beta * self.drift + (1 - self.beta) * drift
        error = self._error()
        self.weight = min(max(self.weight * math.exp(0.05 * error + error - before), 0.01), self.max_lambda)

    def overrun(self) -> str | None:
        """What to tell a user whose training ends more than a fifth above its budget; else none."""
        if self._error() <= 0.2:
            return None
        capped = " or distill.max_lambda" if self.weight == self.max_lambda else ""
        return (
            f"the drift ends at {self.mean:.2g} nats per token, above distill.drift_budget={self.budget:g}, with "
            f"λ = {self.weight:.3g}; lower learner.lr, or raise distill.rehearsal.rows{capped}"
        )

    def _error(self) -> float:
        return min(self.mean / self.budget - 1, 1.0)


def make_balancer(config: DistillConfig) -> Balancer:
    """The balance of a run's losses (`distill.balance`)."""
    if config.balance is Balance.budget:
        return BudgetBalancer(config.drift_budget, config.ema_beta, config.max_lambda)
    if config.balance is Balance.ema:
        return EmaBalancer(config.ema_beta, max_lambda=config.max_lambda, lags=config.ema_lag)
    return Balancer(config.fixed_lambda)
