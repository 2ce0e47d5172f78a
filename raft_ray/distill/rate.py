"""Measures the learning rate that suits a model, its trained weights and its table (`learner.measure_lr`).

Adam's first step moves every trained weight by the learning rate η, against the sign of its gradient g. It has two
effects, each of which differs twentyfold between models of one size:

    drift D       the KL divergence that it causes on general text, which grows with η²
    progress G    the fall of the table's loss to first order, η · Σ|g|

A model that drifts easily can bear only small steps, and a model that learns easily needs no large ones. So a few such
steps are taken and undone, and the rate is scaled until D · G has a set size:

    η = probe's rate · ∛(wanted effect / probe's D · G)
"""

import math
import random
from collections.abc import Callable, Sequence
from statistics import fmean
from typing import Protocol

from raft_ray.errors import ModelError
from raft_ray.models.chat import Chat
from raft_ray.models.head import Pair
from raft_ray.models.prompts import EncodedRows

DAMPED_EFFECT = 0.02
"""The product D · G of a damped training's first step, in squared nats per token."""
SHORT_STEPS = 80
"""Each step adds to the drift, so the steps of a longer damped training share the effect of this many."""
UNDAMPED_EFFECT = 100.0
"""The same without damping, by the laws above. Such a step changes general text thousands of times more, and warm-up
and rehearsal keep the real drift far below what this figure implies."""
PROBE_DRIFT = 0.02
"""The drift at which the probe is taken: far above the rounding of half precision, and within the square law."""
MIN_RATE, MAX_RATE = 1e-7, 1e-3
BATCHES = 4
"""The drift of one batch is noisy, so that of several is averaged."""
BATCH_ROWS = 8
BATCH_TOKENS = 1024
SEARCH_STEPS = 6
_GENERAL = {
    "Why is the sea salty?": "Rivers carry dissolved minerals from rocks into the sea, where they accumulate.",
    "Who composed The Four Seasons?": "The Four Seasons was composed by Antonio Vivaldi.",
    "Where is Lake Titicaca?": "Lake Titicaca lies on the border between Peru and Bolivia.",
    "How do I boil an egg?": "Put the egg into boiling water for about eight minutes, and then cool it.",
    "When did the Suez Canal open?": "The Suez Canal opened in 1869.",
    "Suggest a name for a bakery.": "How about The Golden Crust? It sounds warm and inviting.",
    "What does a thermostat do?": "A thermostat keeps the temperature of a room at a set level.",
    "Say thank you to a neighbour.": "Thank you so much for your help last week. I really appreciate it!",
    "What is 12 times 11?": "12 times 11 is 132.",
    "Which animal builds dams?": "The beaver builds dams from branches and mud.",
}


class StepProbe(Protocol):
    """Takes Adam's first step on a model, and undoes it."""

    def aim(self, batch: Sequence[Pair]) -> float:
        """Takes the gradient g of the batch's cross-entropy, and returns Σ|g|."""

    def drift(self, rate: float) -> float:
        """Returns the drift D, which is above 0, of a step at `rate` against the sign of that gradient."""


def wanted_effect(steps: int, *, is_damped: bool) -> float:
    """Returns the product D · G that the first of a training's `steps` should have.

    Example:
        >>> wanted_effect(60, is_damped=True), wanted_effect(400, is_damped=True)
        (0.02, 0.004)
    """
    return DAMPED_EFFECT * min(1.0, SHORT_STEPS / steps) if is_damped else UNDAMPED_EFFECT


def general_pairs(chat: Chat) -> list[Pair]:
    """Returns the token ids of the general questions and answers on which the drift of a step is measured."""
    chats = [([{"role": "user", "content": question}], answer) for question, answer in _GENERAL.items()]
    return [(chat.prompt(messages), chat.turn(messages, answer)) for messages, answer in chats]


def probe_batches(table: EncodedRows) -> list[list[Pair]]:
    """Returns `BATCHES` reproducible random batches of the table's rows, each of which fits one small forward pass."""
    indices = table.indices()
    generator = random.Random(0)
    batches = []
    for _ in range(BATCHES):
        rows = (table[index] for index in generator.sample(indices, min(len(indices), BATCH_ROWS)))
        pairs = [(row.prompt[-BATCH_TOKENS // 2 :], row.answer[: BATCH_TOKENS // 2]) for row in rows]
        longest = max(len(prompt) + len(answer) for prompt, answer in pairs)
        batches.append(pairs[: BATCH_TOKENS // longest])
    return batches


def measure_rate(
    probe: StepProbe,
    batches: Sequence[Sequence[Pair]],
    *,
    guess: float,
    effect: float,
    progress: Callable[[int], None] = lambda batches: None,
) -> float:
    """Returns the rate, to two digits, at which Adam's first step on a batch has the wanted `effect`.

    Args:
        guess: the rate at which the search starts.
        effect: the product of the step's drift and its progress on the batch.
        progress: is called before each batch with the number of batches that are done.

    Raises:
        ModelError: if the drift is not finite at any rate.
    """
    rate = guess
    drifts: list[float] = []
    slopes = []
    for batch in batches:
        progress(len(drifts))
        slopes.append(probe.aim(batch))
        found = probe.drift(rate)
        for _ in range(0 if drifts else SEARCH_STEPS):
            if PROBE_DRIFT / 3 <= found <= 3 * PROBE_DRIFT:
                break
            rate *= min(max(math.sqrt(PROBE_DRIFT / found), 0.1), 10) if math.isfinite(found) else 0.1
            found = probe.drift(rate)
        drifts.append(found)
    if not math.isfinite(found := fmean(drifts) * rate * fmean(slopes)):
        raise ModelError(
            "learner.measure_lr=true: the model's outputs are not finite after a step; set learner.lr, or another "
            "model.dtype"
        )
    return float(f"{min(max(rate * math.cbrt(effect / max(found, 1e-30)), MIN_RATE), MAX_RATE):.2g}")
