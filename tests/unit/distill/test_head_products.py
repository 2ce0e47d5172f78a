"""Sparse and chunked products with the head give the losses and gradients of whole logits."""

import pytest
import torch
from torch.utils.flop_counter import FlopCounterMode

from raft_ray.distill.head_products import prefers_sparse
from raft_ray.distill.losses import measured_kl, sft_loss, topk_kl
from raft_ray.models.head import Head

POSITIONS, VOCABULARY, WIDTH = 150, 96, 8


@pytest.mark.parametrize("kept", [6, 48])
@pytest.mark.parametrize("is_frozen", [False, True])
def test_both_losses_equal_those_of_whole_logits(kept, is_frozen):
    torch.manual_seed(0)
    hidden = torch.randn(POSITIONS, WIDTH, requires_grad=True)
    weight, bias = (torch.randn(shape, requires_grad=not is_frozen) for shape in ((VOCABULARY, WIDTH), (VOCABULARY,)))
    head, top = Head(weight, bias, scale=0.5, softcap=4.0), torch.randn(POSITIONS, VOCABULARY).topk(kept)
    labels, share = top.indices[:, 0], torch.full((POSITIONS,), 1 / POSITIONS)
    assert prefers_sparse(head, kept) == (kept == 6)

    kl, _, mass = measured_kl(hidden, head, top.indices.int(), top.values, share, 1.5, chunk_size=64)
    found = sft_loss(hidden, weight, labels, share, 64, head) + 3 * kl
    logits = head.logits(hidden)
    plain_kl = topk_kl(logits[None], top.indices[None], top.values[None], torch.ones(1, POSITIONS), 1.5)
    expected = torch.nn.functional.cross_entropy(logits, labels) + 3 * plain_kl

    assert torch.allclose(found, expected, rtol=1e-5)
    assert torch.allclose(mass, logits.softmax(-1).gather(1, top.indices).sum(-1).mean(), rtol=0.15)
    inputs = [hidden] if is_frozen else [hidden, weight, bias]
    for one, other in zip(torch.autograd.grad(found, inputs), torch.autograd.grad(expected, inputs), strict=True):
        assert (one - other).norm() <= 1e-5 * other.norm()


def test_the_backward_pass_computes_no_logits():
    hidden, weight = (torch.randn(rows, WIDTH, requires_grad=True) for rows in (POSITIONS, VOCABULARY))
    loss = sft_loss(hidden, weight, torch.zeros(POSITIONS), torch.ones(POSITIONS), 64)
    with FlopCounterMode(display=False) as counted:
        loss.backward()

    assert counted.get_total_flops() == 0
    assert weight.grad.any()
