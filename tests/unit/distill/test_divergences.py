"""Each divergence and its gradient against a reference in float64, without the logits of a whole batch."""

import math
from dataclasses import replace

import pytest
import torch
from scipy.special import rel_entr

from raft_ray.config import Divergence
from raft_ray.config.streams import TABLE
from raft_ray.distill.divergences import TAIL_FLOOR, token_divergences
from raft_ray.distill.losses import measured_kl
from raft_ray.models.head import Head

POSITIONS, VOCABULARY, KEPT, CHUNK = 11, 96, 8, 4
KINDS = [(kind, tail) for kind in Divergence for tail in (False, True) if not (tail and kind is Divergence.sampled)]


def inputs(kind):
    seeded = torch.Generator().manual_seed(0)
    hidden, weight = torch.randn(POSITIONS, 6, generator=seeded), torch.randn(VOCABULARY, 6, generator=seeded)
    teacher = (3 * torch.randn(POSITIONS, VOCABULARY, generator=seeded)).log_softmax(-1)
    ids = teacher.topk(KEPT).indices
    if kind is Divergence.sampled:
        ids = torch.randint(VOCABULARY, (POSITIONS, 1), generator=seeded)
    logprobs = teacher.gather(-1, ids)
    logprobs[3, -1] = logprobs[5] = -math.inf
    return hidden, weight, ids, logprobs


def reference(kind, tail, hidden, weight, ids, logprobs, temperature):
    total = 0.0
    for p, own, q in zip((hidden @ weight.T).softmax(-1), ids, logprobs.double().exp(), strict=True):
        p, q = p[own][q > 0], q[q > 0]
        if kind is Divergence.sampled:
            total += ((p / q).log() ** 2).sum() / 2
            continue
        if tail:
            p, q = (torch.cat([each, (1 - each.sum() + TAIL_FLOOR)[None]]) for each in (p, q))
        p, q = (each ** (1 / temperature) / (each ** (1 / temperature)).sum() for each in (p, q))
        mixed = (p + q) / 2
        pairs = {"forward": [(q, p, 1)], "reverse": [(p, q, 1)], "jsd": [(q, mixed, 0.5), (p, mixed, 0.5)]}[kind]
        total += temperature**2 * sum(share * (a * (a / b).log()).sum() for a, b, share in pairs)
    return total / POSITIONS


@pytest.mark.parametrize("temperature", [1.0, 1.5])
@pytest.mark.parametrize(("kind", "tail"), KINDS)
def test_value_and_gradients_match_the_reference_from_chunks_of_logits(kind, tail, temperature, monkeypatch):
    hidden, weight, ids, logprobs = inputs(kind)
    ours, exact = (
        [each.to(dtype).clone().requires_grad_() for each in (hidden, weight)] for dtype in (torch.float, torch.double)
    )
    sizes, scaled = [], Head.scaled
    monkeypatch.setattr("raft_ray.distill.losses.MASS_POSITIONS", CHUNK)
    monkeypatch.setattr(Head, "scaled", lambda head, products: sizes.append(products.numel()) or scaled(head, products))
    stream, weights = replace(TABLE, divergence=kind, tail_bucket=tail), torch.full((POSITIONS,), 1 / POSITIONS)

    found = measured_kl(ours[0], Head(ours[1]), ids, logprobs, weights, temperature, CHUNK, stream=stream)[0]
    wanted = reference(kind, tail, *exact, ids, logprobs, temperature)

    assert found.item() == pytest.approx(wanted.item(), rel=1e-4)
    for got, expected in zip(torch.autograd.grad(found, ours), torch.autograd.grad(wanted, exact), strict=True):
        torch.testing.assert_close(got.double(), expected, rtol=1e-3, atol=1e-5)
    assert max(sizes) <= CHUNK * VOCABULARY


def test_the_sampled_tokens_gradient_is_that_of_the_reverse_kl_on_average():
    logits, teacher = torch.tensor([0.3, -1.0, 2.0], requires_grad=True), torch.tensor([0.2, 0.5, 0.3]).log()
    student = logits.log_softmax(-1)
    of_tokens = token_divergences(Divergence.sampled, student[:, None], teacher[:, None], 1.5)
    whole = token_divergences(Divergence.reverse, student, teacher, 1.0)

    assert whole.item() == pytest.approx(rel_entr(student.exp().detach().numpy(), teacher.exp().numpy()).sum())
    averaged = torch.autograd.grad((student.exp().detach() * of_tokens).sum(), logits, retain_graph=True)
    torch.testing.assert_close(averaged, torch.autograd.grad(whole, logits))


def test_only_the_bucket_sees_a_student_that_has_left_the_teachers_tokens():
    teacher = torch.tensor([0.6, 0.3]).log()
    found = [
        token_divergences(Divergence.forward, teacher - 3, teacher, 1.0, tail_bucket=tail) for tail in (False, True)
    ]

    assert found[0] == pytest.approx(0, abs=1e-6)
    assert found[1] > 2
