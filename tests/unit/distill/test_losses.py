"""Losses against float64 definitions written here, values and gradients; both balances."""

import math

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch import Tensor

from raft_ray.config import Loss
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.distill.losses import measured_kl, sft_loss, token_weights, topk_kl, topk_kl_from_hidden
from raft_ray.models.head import Head
from raft_ray.planning.live_memory import LiveTensors


def defined_kl(logits: Tensor, ids: Tensor, values: Tensor, mask: Tensor, temperature: float) -> Tensor:
    """Eqs. 8-10 token by token, in float64."""
    rows = []
    for b in range(mask.shape[0]):
        tokens = []
        for t in range(mask.shape[1]):
            if not mask[b, t]:
                continue
            kept = [k for k in range(ids.shape[-1]) if values[b, t, k] != -math.inf]
            teacher = torch.stack([values[b, t, k] for k in kept]).double() / temperature
            student = torch.stack([logits[b, t, ids[b, t, k]] for k in kept]).double() / temperature
            q = teacher.exp() / teacher.exp().sum()
            p = student.exp() / student.exp().sum()
            tokens.append((q * (q / p).log()).sum())
        if tokens:
            rows.append(torch.stack(tokens).mean())
    return temperature**2 * torch.stack(rows).mean() if rows else torch.zeros((), dtype=torch.float64)


def problem(
    rows: int, length: int, vocabulary: int, kept: int, dim: int, padded: int, seed: int
) -> tuple[Tensor, Tensor, Tensor, Tensor, Tensor]:
    """Hidden states [B, L, D], head [V, D], teacher ids and log-probabilities [B, L, K], mask [B, L]."""
    torch.manual_seed(seed)
    hidden = torch.randn(rows, length, dim)
    head = torch.randn(vocabulary, dim)
    top = torch.log_softmax(2 * torch.randn(rows, length, vocabulary), -1).topk(min(kept, vocabulary))
    ids, values = top.indices, top.values.clone()
    if 0 < padded < values.shape[-1]:
        values[..., -padded:] = -math.inf
    mask = torch.rand(rows, length) < 0.7
    mask[0] = False
    return hidden, head, ids, values, mask


@settings(max_examples=40, deadline=None)
@given(
    st.integers(1, 4),
    st.integers(1, 6),
    st.integers(4, 24),
    st.integers(1, 30),
    st.integers(0, 3),
    st.sampled_from([0.7, 1.0, 1.5, 4.0]),
    st.sampled_from([0.0, 17.0]),
    st.integers(0, 10**6),
)
def test_both_forms_of_the_kl_equal_its_definition_in_value_and_gradient(
    rows: int, length: int, vocabulary: int, kept: int, padded: int, temperature: float, shift: float, seed: int
) -> None:
    """`kept` may be the whole vocabulary, and the teacher's values log-probabilities or, shifted, its raw logits."""
    hidden, head, ids, values, mask = problem(rows, length, vocabulary, kept, 5, padded, seed)
    values += shift

    h, w = hidden.double().requires_grad_(), head.double().requires_grad_()
    want = defined_kl(h @ w.T, ids, values, mask, temperature)
    want_h, want_w = (
        torch.autograd.grad(want, (h, w)) if want.requires_grad else (torch.zeros_like(h), torch.zeros_like(w))
    )

    h1, w1 = hidden.clone().requires_grad_(), head.clone().requires_grad_()
    plain = topk_kl(h1 @ w1.T, ids, values, mask, temperature)
    plain.backward()
    h2, w2 = hidden.clone().requires_grad_(), head.clone().requires_grad_()
    weights = token_weights(mask)
    fused = topk_kl_from_hidden(
        h2.flatten(0, 1), w2, ids.flatten(0, 1), values.flatten(0, 1), weights.flatten(), temperature, chunk_size=3
    )
    fused.backward()

    for value, grad_h, grad_w in ((plain, h1.grad, w1.grad), (fused, h2.grad, w2.grad)):
        assert torch.allclose(value.double(), want, rtol=1e-4, atol=1e-6)
        assert torch.allclose(grad_h.double(), want_h, rtol=1e-3, atol=1e-5)
        assert torch.allclose(grad_w.double(), want_w, rtol=1e-3, atol=1e-5)


@pytest.mark.parametrize("anchor", [0.0, 0.1])
def test_dft_and_asft_equal_their_closed_forms(anchor: float) -> None:
    """`-sg(p) log p` of the label, for ASFT with the KL from the original model on the same tokens."""
    torch.manual_seed(0)
    hidden, head, original = torch.randn(12, 5, requires_grad=True), torch.randn(30, 5), torch.randn(12, 30)
    labels, weight = torch.randint(0, 30, (12,)), torch.full((12,), 1 / 12)
    log_p, log_q = (hidden.double() @ head.double().T).log_softmax(-1), original.double().log_softmax(-1)
    chosen = log_p[range(12), labels]
    want = (-chosen.exp().detach() * chosen + anchor * (log_q.exp() * (log_q - log_p)).sum(-1)).mean()
    kl = topk_kl_from_hidden(hidden, head, torch.arange(30).expand(12, 30), log_q.float(), weight, 1.0, chunk_size=5)
    found = sft_loss(hidden, head, labels, weight, 5, loss=Loss.dft) + anchor * kl
    assert found.item() == pytest.approx(want.item(), abs=1e-6)
    torch.testing.assert_close(*(torch.autograd.grad(one, hidden) for one in (found, want)), rtol=0, atol=1e-6)


def test_no_rounding_makes_the_kl_of_a_student_that_equals_its_teacher_negative_and_turns_lambda_round() -> None:
    seeded = torch.Generator().manual_seed(0)
    for _ in range(200):
        hidden, head = 2 * torch.randn(16, 32, generator=seeded), torch.randn(300, 32, generator=seeded)
        top = (hidden @ head.T).log_softmax(-1).topk(32)
        kl = topk_kl_from_hidden(hidden, head, top.indices, top.values.half(), torch.full((16,), 1 / 16), 1.5)
        assert EmaBalancer(max_lambda=100).update(2.0, float(kl)) == 100


def test_what_a_masked_position_holds_changes_nothing() -> None:
    hidden, head, ids, values, mask = problem(3, 4, 9, 4, 5, 0, 4)
    broken_values, broken_logits = values.clone(), (hidden @ head.T).clone()
    broken_values[~mask] = -math.inf
    broken_logits[~mask] = math.nan
    clean = topk_kl(hidden @ head.T, ids, values, mask, 1.5)
    assert float(topk_kl(broken_logits, ids, broken_values, mask, 1.5)) == pytest.approx(float(clean), rel=1e-6)
    fused = topk_kl_from_hidden(
        torch.where(mask.unsqueeze(-1), hidden, math.nan).flatten(0, 1),
        head,
        ids.flatten(0, 1),
        broken_values.flatten(0, 1),
        token_weights(mask).flatten(),
        1.5,
    )
    assert float(fused) == pytest.approx(float(clean), rel=1e-4)


def defined_weight(loss: Loss, logits: Tensor, label: int) -> Tensor:
    """What the token's cross-entropy is weighted with, in float64, by the papers."""
    if loss is Loss.ce:
        return torch.ones((), dtype=torch.float64)
    if loss is Loss.dft:
        return logits.softmax(-1)[label]
    likeliest = logits.sort(descending=True).values[:20].softmax(-1)
    return -(likeliest * likeliest.log()).sum() / math.log(20)


@settings(max_examples=40, deadline=None)
@given(
    st.sampled_from(Loss),
    st.integers(1, 4),
    st.integers(1, 7),
    st.integers(2, 50),
    st.integers(1, 30),
    st.integers(0, 10**6),
)
def test_every_sft_loss_equals_its_definition_in_value_and_gradient(
    loss: Loss, rows: int, length: int, vocabulary: int, chunk_size: int, seed: int
) -> None:
    torch.manual_seed(seed)
    hidden, head = torch.randn(rows, length, 5), torch.randn(vocabulary, 5)
    labels, mask = torch.randint(0, vocabulary, (rows, length)), torch.rand(rows, length) < 0.6
    h, w = hidden.double().requires_grad_(), head.double().requires_grad_()
    terms = []
    for b in range(rows):
        logits = [(w @ h[b, t], int(labels[b, t])) for t in range(length) if mask[b, t]]
        tokens = [-defined_weight(loss, each.detach(), label) * each.log_softmax(-1)[label] for each, label in logits]
        terms += [torch.stack(tokens).mean()] if tokens else []
    want = torch.stack(terms).mean() if terms else (h * 0).sum() + (w * 0).sum()
    want_h, want_w = torch.autograd.grad(want, (h, w))

    h1, w1 = hidden.clone().requires_grad_(), head.clone().requires_grad_()
    found = sft_loss(h1.flatten(0, 1), w1, labels.flatten(), token_weights(mask).flatten(), chunk_size, loss=loss)
    found.backward()
    assert torch.allclose(found.double(), want, rtol=1e-4, atol=1e-6)
    assert torch.allclose(h1.grad.double(), want_h, rtol=1e-3, atol=1e-5)
    assert torch.allclose(w1.grad.double(), want_w, rtol=1e-3, atol=1e-5)


@pytest.mark.parametrize("kept", [16, 5000])
def test_neither_loss_makes_a_tensor_of_positions_by_vocabulary_beside_its_targets(kept: int) -> None:
    n, vocabulary, dim = 300, 5000, 8
    hidden, head = torch.randn(n, dim, requires_grad=True), torch.randn(vocabulary, dim, requires_grad=True)
    ids = torch.stack([torch.randperm(vocabulary)[:kept] for _ in range(n)])
    weight, teacher = torch.full((n,), 1 / n), torch.randn(n, kept)
    with LiveTensors(torch.nn.Module()) as live:
        topk_kl_from_hidden(hidden, head, ids, teacher, weight, 1.5, chunk_size=20).backward()
        sft_loss(hidden, head, torch.randint(0, vocabulary, (n,)), weight, chunk_size=20).backward()
    assert live.peak < 4 * n * vocabulary + ids.nbytes + teacher.nbytes


def test_the_ema_balance_follows_the_papers_equations_also_from_a_saved_state_on_up_to_its_cap() -> None:
    balancer = EmaBalancer(beta=0.9)
    losses = [(3.0, 0.5), (2.0, 0.4), (1.0, 0.7)]
    m_sft = m_kl = 0.0
    for s, (sft, kl) in enumerate(losses, start=1):
        m_sft, m_kl = 0.9 * m_sft + 0.1 * sft, 0.9 * m_kl + 0.1 * kl
        want = (m_sft / (1 - 0.9**s)) / (m_kl / (1 - 0.9**s) + 1e-8)
        assert balancer.update(sft, kl) == pytest.approx(want, rel=1e-12)
        saved, balancer = balancer.state_dict(), EmaBalancer(beta=0.9)
        balancer.load_state_dict(saved)
    balancer = EmaBalancer(max_lambda=20)
    assert balancer.update(2.0, 1e-6) == 20
    with pytest.raises(ValueError, match="finite"):
        balancer.update(math.nan, 1.0)
    assert balancer.state_dict()["steps"] == 1


def test_drift_is_the_kl_at_temperature_1_and_mass_the_probability_of_the_teachers_tokens_without_gradients() -> None:
    hidden, head, ids, teacher, _ = problem(1, 70, 50, 12, 8, 3, 0)
    weight, state = torch.full((70,), 1 / 70), hidden[0].requires_grad_()
    found = measured_kl(state, Head(head), ids[0], teacher[0], weight, 1.5, chunk_size=30)
    logits, mask = hidden.detach() @ head.T, torch.ones(1, 70)
    mass = logits.softmax(-1).gather(-1, ids[..., :-3]).sum(-1).mean()
    wanted = [topk_kl(logits, ids, teacher, mask, 1.5), topk_kl(logits, ids, teacher, mask, 1.0), mass]
    assert found.tolist() == pytest.approx([float(each) for each in wanted], rel=1e-5)
    assert not torch.autograd.grad(found[1:].sum(), state)[0].any()


def test_a_student_that_equals_its_teacher_has_no_kl_and_no_gradient() -> None:
    hidden, head, _, _, mask = problem(2, 5, 12, 6, 4, 0, 3)
    state = hidden.flatten(0, 1).requires_grad_()
    top = (state.detach() @ head.T).log_softmax(-1).topk(6)
    kl = topk_kl_from_hidden(state, head, top.indices, top.values, token_weights(mask).flatten(), 1.5)
    assert abs(kl.item()) < 1e-6
    assert torch.autograd.grad(kl, state)[0].abs().max() < 1e-6
