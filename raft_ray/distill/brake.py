"""Lowers the learning rate while the rehearsed rows move too far (`distill.rehearsal.max_drift`)."""

from collections.abc import Mapping
from dataclasses import dataclass

BETA = 0.8
"""The decay of the moving average. A step rehearses few rows, so one step's drift is noisy."""
MIN_FACTOR = 0.1
"""Some steps must remain, since they are what brings the rehearsed rows back."""
STATE_KEYS = ("brake_mean", "brake_has_acted")


@dataclass
class Brake:
    """Divides the learning rate by the factor by which the rehearsed rows' recent drift exceeds a limit.

    Feed it the drift of whole steps, so that every rank has the same rate.

    Example:
        >>> brake = Brake(limit=0.1)
        >>> brake.update(0.2), brake.lr_factor
        (None, 1.0)
        >>> brake.update(0.84) is not None, round(brake.lr_factor, 2)
        (True, 0.5)
    """

    limit: float | None
    """In nats per token. None never lowers the rate."""
    mean: float = 0.0
    """The moving average of the drift. It starts at 0, as the drift does."""
    has_acted: bool = False

    @property
    def lr_factor(self) -> float:
        """The factor of the next step's learning rate."""
        if self.limit is None or self.mean <= self.limit:
            return 1.0
        return max(MIN_FACTOR, self.limit / self.mean)

    def update(self, drift: float | None) -> str | None:
        """Takes in a step's drift, or None if it rehearsed nothing. Returns a notice the first time the rate falls."""
        if drift is not None:
            self.mean = BETA * self.mean + (1 - BETA) * drift
        if self.has_acted or self.lr_factor == 1:
            return None
        self.has_acted = True
        return (
            f"the rehearsed rows have moved by {self.mean:.2g} nats per token, more than "
            f"distill.rehearsal.max_drift={self.limit:g}, so the learning rate is lowered while that lasts"
        )

    def state_dict(self) -> dict[str, float]:
        return {} if self.limit is None else dict(zip(STATE_KEYS, (self.mean, float(self.has_acted)), strict=True))

    def load_state_dict(self, state: Mapping[str, float]) -> None:
        """Restores the entries of `state_dict` from `state`, which may lack them and have others."""
        self.mean, has_acted = (state.get(key, 0.0) for key in STATE_KEYS)
        self.has_acted = bool(has_acted)
