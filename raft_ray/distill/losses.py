"""The losses of RAFT's stage 2 (arXiv 2606.00147, Eqs. 5 and 8-10).

Shapes: B rows, L positions, n positions of all rows in one list, K tokens kept by the teacher, V vocabulary,
D hidden size. A reduction is always "mean over a row's tokens, then mean over rows that have any" (Eq. 10);
`token_weights` turns a mask into the weights that do it. Micro-batches and ranks add up parts, whose weights are of the
whole batch.
"""

import math
from functools import partial

import torch
from torch import Tensor

from raft_ray.config import Divergence, Loss
from raft_ray.config.streams import TABLE, Stream
from raft_ray.distill.divergences import token_divergences
from raft_ray.distill.head_products import CHUNK_SIZE, prefers_sparse, selected_logits, sum_over_chunks
from raft_ray.distill.own_loss import own_token_losses
from raft_ray.models.head import Head

MASS_POSITIONS = 64
"""Where the KL is computed from sparse products, the mass is estimated from this many positions."""
EAFT_TOP_K = 20
"""The number of the student's likeliest tokens over which EAFT computes the entropy."""


def token_weights(mask: Tensor) -> Tensor:
    """Returns weights that turn a sum over positions into a mean over tokens and then over non-empty rows.

    Args:
        mask: [B, L] bool or 0/1, the positions that count.

    Returns:
        [B, L] float32.
    """
    mask = mask.to(torch.float32)
    lengths = mask.sum(-1, keepdim=True)
    return mask / lengths.clamp(min=1) / (lengths > 0).sum().clamp(min=1)


def front_loaded(tokens: int, share: float) -> list[float]:
    """Returns a loss weight for each token of a rehearsal answer, so that the first tokens count the most.

    Token t of T = `tokens` gets `1 - a + a T / (t H_T)`, where a is `share` and `H_T = Σ 1/t`. The weights multiply
    those of the plain mean over tokens, and average 1.

    The cross-entropy of a three-token answer puts a third of its weight on the first token, the mean over a general
    answer of 128 tokens less than a hundredth; so the domain decides how every answer begins. With a = 0.5 the first of
    128 tokens weighs 12.3 and the last 0.59.
    """
    harmonic = sum(1 / t for t in range(1, tokens + 1))
    return [1 - share + share * tokens / (t * harmonic) for t in range(1, tokens + 1)]


def topk_kl(
    student_logits: Tensor, teacher_ids: Tensor, teacher_logprobs: Tensor, mask: Tensor, temperature: float
) -> Tensor:
    """Computes the top-K KL loss from full logits.

    It equals `topk_kl_from_hidden`, and serves as its reference and for callers that already have logits.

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
    return _weighted_kl(TABLE, temperature, student_logits, teacher_ids, teacher_logprobs, weight, weight)[0]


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
    stream: Stream = TABLE,
) -> Tensor:
    """Computes the top-K KL loss and two diagnostics. See `topk_kl_from_hidden` for the other arguments.

    Args:
        loss_weight: [n] float. Replaces `token_weight` in the loss only, so that the drift stays in nats per token.
        stream: says which divergence takes the place of the forward KL, and whether it has a bucket for the tail.

    Returns:
        [3] float32: the loss, the same KL at T = 1 (drift), and the student's probability of the teacher's tokens
        (mass). Only the loss has a gradient.
    """
    weights = token_weight, token_weight if loss_weight is None else loss_weight
    if _needs_all_logits(stream) or not prefers_sparse(head, teacher_ids.shape[-1]):
        kl = partial(_weighted_kl, stream, temperature)
        return sum_over_chunks(kl, head, chunk_size, hidden, teacher_ids, teacher_logprobs, *weights)
    selected = selected_logits(head, hidden, teacher_ids)
    loss, drift = _selected_kl(stream, temperature, selected, teacher_logprobs, *weights)
    with torch.no_grad():
        counted = token_weight.nonzero()[:, 0]
        sample, weight = counted, token_weight[counted]
        if len(counted) > MASS_POSITIONS:  # Each position is drawn in proportion to its weight.
            share = weight.sum() / MASS_POSITIONS
            sample = counted[torch.searchsorted(weight.cumsum(0), (torch.arange(MASS_POSITIONS) + 0.5) * share)]
            weight = share.expand(MASS_POSITIONS)
        mass = _weighted_mass(head.logits(hidden[sample]), teacher_ids[sample], teacher_logprobs[sample], weight)
    return torch.stack([loss, drift, mass])


def _needs_all_logits(stream: Stream) -> bool:
    """Returns whether a stream's divergence reads the student's probabilities, and not only their ratios."""
    return stream.tail_bucket or stream.divergence is Divergence.sampled


def _weighted_kl(
    stream: Stream,
    temperature: float,
    logits: Tensor,
    teacher_ids: Tensor,
    teacher_logprobs: Tensor,
    token_weight: Tensor,
    loss_weight: Tensor,
) -> Tensor:
    """Returns the top-K KL loss and two diagnostics, from the student's full logits [..., V].

    The diagnostics are the same KL at temperature 1, and the student's probability of the teacher's top-K tokens.
    """
    selected = logits.gather(-1, teacher_ids.long())
    if _needs_all_logits(stream):
        selected = selected - logits.logsumexp(-1, keepdim=True)
    loss, drift = _selected_kl(stream, temperature, selected, teacher_logprobs, token_weight, loss_weight)
    return torch.stack([loss, drift, _weighted_mass(logits, teacher_ids, teacher_logprobs, token_weight)])


@torch.no_grad()
def _weighted_mass(logits: Tensor, teacher_ids: Tensor, teacher_logprobs: Tensor, token_weight: Tensor) -> Tensor:
    """Returns the weighted sum of the probability that logits [..., V] give the teacher's tokens."""
    probabilities = logits.float().softmax(-1).gather(-1, teacher_ids.long())
    counts = (teacher_logprobs != -math.inf) & (token_weight != 0).unsqueeze(-1)
    return (token_weight * torch.where(counts, probabilities, 0.0).sum(-1)).sum()


def _selected_kl(
    stream: Stream,
    temperature: float,
    selected: Tensor,
    teacher_logprobs: Tensor,
    token_weight: Tensor,
    loss_weight: Tensor,
) -> tuple[Tensor, Tensor]:
    """Returns the KL loss and the KL at temperature 1, from the student's logits [..., K] of the teacher's top K."""
    # A position that does not count may hold anything, NaN included: it must touch neither value nor gradient.
    keep = (token_weight != 0).unsqueeze(-1)
    teacher = torch.where(keep, teacher_logprobs.float(), 0.0)
    student = torch.where(keep, selected.float(), 0.0)

    def kl(temperature: float, weight: Tensor) -> Tensor:
        found = token_divergences(stream.divergence, student, teacher, temperature, tail_bucket=stream.tail_bucket)
        # Where both agree, rounding would make it negative, and λ with it.
        return (weight * found).sum().clamp(min=0)

    loss = kl(temperature, loss_weight)
    with torch.no_grad():
        return loss, kl(1.0, token_weight)


def sft_loss(
    hidden: Tensor,
    head_weight: Tensor,
    labels: Tensor,
    token_weight: Tensor,
    chunk_size: int = CHUNK_SIZE,
    head: Head | None = None,
    loss: Loss | str = Loss.ce,
    token_nats: list[Tensor] | None = None,
) -> Tensor:
    """Cross-entropy of the answer's tokens, Eq. 5.

    Args:
        hidden: [n, D] hidden states at the positions that predict answer tokens.
        head_weight: [V, D].
        labels: [n] integer, the answer's tokens.
        token_weight: [n] float, see `token_weights`.
        chunk_size, head: as in `topk_kl_from_hidden`.
        loss: what each token's cross-entropy is weighted with beside `token_weight`, or the import path of a function
            that replaces it.
        token_nats: a list that receives the unweighted cross-entropy of the tokens, one tensor for each chunk.

    Returns a float32 scalar.

    Example:
        >>> sft_loss(torch.zeros(2, 8), torch.ones(4, 8), torch.tensor([3, 0]), torch.tensor([0.5, 0.5]))  # log 4
        tensor(1.3863)
    """
    cross_entropy = partial(_weighted_cross_entropy, loss, [] if token_nats is None else token_nats)
    return sum_over_chunks(cross_entropy, head or Head(head_weight), chunk_size, hidden, labels, token_weight)


def _weighted_cross_entropy(
    loss: Loss | str, token_nats: list[Tensor], logits: Tensor, labels: Tensor, token_weight: Tensor
) -> Tensor:
    losses = torch.nn.functional.cross_entropy(logits, labels.long(), reduction="none")
    token_nats.append(losses.detach())
    if not isinstance(loss, Loss):
        losses = own_token_losses(loss, logits, labels.long())
    if loss is Loss.dft:
        token_weight = token_weight * (-losses.detach()).exp()
    if loss is Loss.eaft:
        top = logits.detach().topk(min(EAFT_TOP_K, logits.shape[-1])).values.log_softmax(-1)
        token_weight = token_weight * -(top.exp() * top).sum(-1) / math.log(EAFT_TOP_K)
    return (losses * token_weight).sum()
