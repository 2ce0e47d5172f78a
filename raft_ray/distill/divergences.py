"""The divergences between a teacher's top-K targets and the student, token by token (`distill.divergence`).

    forward   KL(q ‖ p)
    reverse   KL(p ‖ q)
    jsd       ½ KL(q ‖ m) + ½ KL(p ‖ m), with m = (p + q) / 2
    sampled   ½ (log p(y) - log q(y))², for the token y that the student has sampled

The gradient of the last is `(log p(y) - log q(y)) ∇ log p(y)`, whose mean over the student's samples is the gradient
of the reverse KL. Unlike the difference itself it is never negative, so λ can be balanced against it.

Shapes: K tokens kept by the teacher.
"""

import math

import torch
from torch import Tensor

from raft_ray.config import Divergence

TAIL_FLOOR = 1e-4
"""Added to both tails. The teacher's log-probabilities are in float16, so its tail is known no better."""
_IMPOSSIBLE = -1e9
"""Has probability 0 like `-inf`, but avoids the NaN that subtracting two infinities gives."""


def token_divergences(
    kind: Divergence, student: Tensor, teacher: Tensor, temperature: float, *, tail_bucket: bool = False
) -> Tensor:
    """Returns the divergence at each position, times T². It is 0 where the teacher has no token.

    Args:
        student: [..., K] float32, the student's log-probabilities of the teacher's tokens. Logits do as well, unless
            `tail_bucket` is set or `kind` is `sampled`.
        teacher: [..., K] float32, likewise. A padded or masked slot holds `-inf`. For `sampled`, K is 1.
        temperature: T, which softens both distributions over the K or K + 1 outcomes. `sampled` has none.
        tail_bucket: add an outcome for all other tokens.

    Example:
        >>> student, teacher = torch.tensor([0.5, 0.5]).log(), torch.tensor([0.75, 0.25]).log()
        >>> [token_divergences(Divergence(kind), student, teacher, 1.0) for kind in ("forward", "reverse", "jsd")]
        [tensor(0.1308), tensor(0.1438), tensor(0.0338)]
    """
    padded = teacher == -math.inf
    teacher, student = (each.masked_fill(padded, _IMPOSSIBLE) for each in (teacher, student))
    if kind is Divergence.sampled:
        return (student - teacher).square().sum(-1) / 2
    if tail_bucket:
        teacher, student = _with_tail(teacher), _with_tail(student)
    log_q, log_p = ((each / temperature).log_softmax(-1) for each in (teacher, student))
    if kind is Divergence.jsd:
        log_m = torch.logaddexp(log_p, log_q) - math.log(2)
        return temperature**2 * (_kl(log_q, log_m) + _kl(log_p, log_m)) / 2
    return temperature**2 * (_kl(log_q, log_p) if kind is Divergence.forward else _kl(log_p, log_q))


def _with_tail(logprobs: Tensor) -> Tensor:
    tail = (1 - logprobs.exp().sum(-1, keepdim=True)).clamp(min=0) + TAIL_FLOOR
    return torch.cat([logprobs, tail.log()], -1)


def _kl(log_a: Tensor, log_b: Tensor) -> Tensor:
    return (log_a.exp() * (log_a - log_b)).sum(-1)
