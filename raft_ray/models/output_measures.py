"""Computes the drift and the loss of answers from a model's hidden states, for the learners and the evaluation alike.

The output head works on a chunk of positions at a time, so no `[tokens, V]` tensor larger than a chunk exists.

Shapes: n response positions, C positions of a chunk, D hidden size, V vocabulary.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate

import torch
from torch import Tensor

from raft_ray.errors import ModelError
from raft_ray.models.head import Head, Pair

CHUNK_TOKENS = 256
"""The number of positions whose logits are computed at once."""
TRAIN_AGAIN = "train it again with a lower learner.lr, or leave it out"


@dataclass(frozen=True)
class Drift:
    """How far a tuned model's next-token predictions are from the base model's: KL divergence and top-1 agreement."""

    kl: float
    """KL(base ‖ tuned), nats per token."""
    kl_first: float
    """The mean KL(base ‖ tuned) at the first token of each answer."""
    top1_agreement: float
    """Share of tokens where both models' most likely token is the same."""
    tokens: int
    """Response tokens, end-of-turn tokens included."""
    rows: int
    """The number of answers."""


@torch.inference_mode()
def drift_between(
    base: Head,
    base_nD: Tensor,
    tuned: Head,
    tuned_nD: Tensor,
    lengths: Sequence[int],
    *,
    chunk_size: int = CHUNK_TOKENS,
) -> Drift:
    """Computes KL(base ‖ tuned) from two models' output heads and hidden states [n, D] at the same response tokens.

    Args:
        lengths: each answer's token count. They sum to n.
        chunk_size: the number of positions whose logits are computed at once.

    Raises:
        ModelError: if the tuned model's logits are not finite.
    """
    divergences: list[Tensor] = []
    agreed = 0
    for base_CD, tuned_CD in zip(base_nD.split(chunk_size), tuned_nD.split(chunk_size), strict=True):
        p_CV = base.logits(base_CD).log_softmax(-1)
        q_CV = tuned.logits(tuned_CD).log_softmax(-1)
        agreed += int((p_CV.argmax(-1) == q_CV.argmax(-1)).sum())
        # kl_div(input=log q, target=log p) is KL(p ‖ q), and 0 where p is 0.
        kl_C = torch.nn.functional.kl_div(q_CV, p_CV, reduction="none", log_target=True).sum(-1)
        divergences.append(kl_C.double().cpu())
    kl_n = torch.cat(divergences)
    if not kl_n.isfinite().all():  # Else a broken model would be called the one that drifted least.
        raise ModelError(
            f"drift: the tuned model's logits are not finite numbers, its weights are damaged; {TRAIN_AGAIN}. In "
            "float16 they may only have overflowed, which model.dtype=float32 avoids"
        )
    count = len(kl_n)
    first = list(accumulate(lengths[:-1], initial=0))
    return Drift(float(kl_n.mean()), float(kl_n[first].mean()), agreed / count, count, len(lengths))


def mean_answer_loss(head: Head, hidden_nD: Tensor, pairs: Sequence[Pair]) -> float:
    """Returns the cross-entropy in nats per token, averaged over each answer and then over the answers.

    Args:
        hidden_nD: the hidden states that predict the n answer tokens of `pairs`, as `response_hidden` returns them.
    """
    targets_n = torch.tensor([token for _, answer in pairs for token in answer], device=hidden_nD.device)
    chunks = zip(hidden_nD.float().split(CHUNK_TOKENS), targets_n.split(CHUNK_TOKENS), strict=True)
    with torch.no_grad():
        losses = [torch.nn.functional.cross_entropy(head.logits(part), ids, reduction="none") for part, ids in chunks]
    by_answer = torch.cat(losses).split([len(answer) for _, answer in pairs])
    return float(torch.stack([answer.mean() for answer in by_answer]).mean())
