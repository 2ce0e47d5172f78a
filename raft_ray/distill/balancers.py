"""Balancers give λ, the weight of the KL beside the cross-entropy (arXiv 2606.00147, Eqs. 11-12)."""

import math

from raft_ray.config import Balance
from raft_ray.config.training_plan import Objective


class Balancer:
    """Provides a constant KL weight λ for `L = L_SFT + λ L_KL`. Subclasses adapt λ to the losses."""

    _kept: tuple[str, ...] = ()
    """The names of the attributes that `state_dict` saves."""

    def __init__(self, weight: float) -> None:
        self.weight = weight
        """The next step's λ, if it does not depend on that step's losses."""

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
        """Returns the KL weight λ: the moving average of the SFT loss over that of the KL loss, up to `max_lambda`.

        `update` must have been called at least once.
        """
        correction = 1 - self.beta**self.steps
        ratio = (self.sft / correction) / (self.kl / correction + self.eps)
        return ratio if self.max_lambda is None else min(ratio, self.max_lambda)


def make_balancer(objective: Objective) -> Balancer:
    """Creates the object that sets the KL loss's weight λ at each step, as `distill.balance` selects."""
    if objective.balance is Balance.ema:
        return EmaBalancer(objective.ema_beta, max_lambda=objective.max_lambda, lags=objective.ema_lag)
    return Balancer(objective.fixed_lambda)
