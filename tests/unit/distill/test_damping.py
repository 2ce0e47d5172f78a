"""The damped basis, and the adapter that is confined to it."""

from functools import partial

import numpy as np
import pytest
import torch
from gpu_attention import gpu_layout
from step_fixture import tiny_model

from actors.distill import damping_task
from actors.engine.weights import adapter_tensors, full_tensors
from raft_ray.config import Config
from raft_ray.distill import damping
from raft_ray.distill.student import as_trained
from raft_ray.distill.teacher import targets
from raft_ray.errors import RaftError
from raft_ray.models.damped_adapter import add_damped_adapter, damped_inputs, read_bases, set_bases
from raft_ray.models.prefix_tree import enable_prefix_trees
from raft_ray.models.prompts import EncodedRow, EncodedRows

PAIRS = [([1, 2, 3 + index], [4, 5 + index, 6]) for index in range(12)]


@pytest.mark.parametrize("tokens", [40, 400], ids=["wider than long", "longer than wide"])
def test_the_basis_ignores_what_kept_text_uses_and_keeps_what_only_the_table_uses(tokens):
    torch.manual_seed(0)
    kept, taught = torch.randn(2, tokens, 64)
    kept[:, 0] *= 100
    taught[:, :2] *= 100
    basis = damping.damped_basis(kept, taught, 8)

    assert basis.shape == (8, 64)
    assert basis[:, 0].norm() < 0.05 * basis[:, 1].norm()


@pytest.mark.parametrize(("kept", "taught"), [(1, 1), (50, 3), (0, 3), (3, 0)])
def test_fewer_tokens_than_the_rank_give_a_finite_basis(kept, taught):
    basis = damping.damped_basis(torch.randn(kept, 16), torch.randn(taught, 16), 8)

    assert basis.shape == (8, 16)
    assert basis.isfinite().all()


def test_layers_that_are_read_in_groups_get_the_same_bases(monkeypatch):
    layers = [f"model.layers.{index}.mlp.down_proj" for index in range(2)]
    together = dict(damping.damped_bases(tiny_model(0), layers, PAIRS[:8], PAIRS[8:], 4))
    monkeypatch.setattr(damping, "MAX_BYTES", 1)

    np.testing.assert_equal(dict(damping.damped_bases(tiny_model(0), layers, PAIRS[:8], PAIRS[8:], 4)), together)


@pytest.mark.parametrize("lora_rank", [0, 2])
def test_updates_stay_in_the_basis_and_merge_into_an_ordinary_model(lora_rank):
    config, model, plain = Config(), tiny_model(0), tiny_model(0)
    config.distill.damping.rank, config.learner.lora.rank = 4, lora_rank
    add_damped_adapter(model, config.plan)
    bases = dict(damping.damped_bases(plain, list(damped_inputs(model)), PAIRS[:8], PAIRS[8:], 4))
    set_bases(model, bases)
    ids = torch.arange(20)[None]
    optimizer = torch.optim.AdamW([each for each in model.parameters() if each.requires_grad], 1e-3)
    for _ in range(2):
        model(ids, labels=ids).loss.backward()
        optimizer.step()

    weights = dict(full_tensors(model, 0))
    changes = {name.removesuffix(".weight"): weights[name] - old for name, old in plain.state_dict().items()}
    assert {name for name, change in changes.items() if change.any()} == set(bases)
    for name, basis in bases.items():
        basis = torch.tensor(basis).float()
        torch.testing.assert_close(changes[name] @ basis.pinverse() @ basis, changes[name], atol=1e-4, rtol=0)
    plain.load_state_dict(weights)
    torch.testing.assert_close(plain(ids).logits, model(ids).logits, atol=1e-3, rtol=0)
    assert all(name.endswith(".weight") for name, _ in adapter_tensors(model, 0))
    with pytest.raises(RaftError, match="does not fit"):
        set_bases(model, {})


def test_a_damaged_file_is_named(tmp_path):
    (tmp_path / "damping.safetensors").write_text("broken")
    with pytest.raises(RaftError, match=r"damping\.safetensors: cannot be read .* put it back"):
        read_bases(tmp_path)


def test_a_repeated_row_is_damped_more_than_one_that_occurs_once():
    table = dict(enumerate(EncodedRow(0, prompt, answer, []) for prompt, answer in [*PAIRS, PAIRS[0]]))
    assert damping.split_repeated(table, list(table)) == (list(range(1, 12)), [12])
    model, layer, shares = tiny_model(0), "model.layers.1.mlp.down_proj", []
    plain = dict(damping.damped_bases(model, [layer], PAIRS, PAIRS, 16))
    stressed = dict(damping.damped_bases(model, [layer], PAIRS[1:], PAIRS, 16, shares.append, PAIRS[:1]))
    inputs = []
    model.get_submodule(layer).register_forward_pre_hook(lambda _, given: inputs.append(given[0].detach().numpy()))
    model(torch.tensor([PAIRS[0][0] + PAIRS[0][1][:-1]]))

    assert np.linalg.norm(inputs[0] @ stressed[layer].T) < 0.7 * np.linalg.norm(inputs[0] @ plain[layer].T)
    assert shares == sorted(shares)
    assert shares[-1] == pytest.approx(1)


def test_the_lower_triangle_of_the_gram_matrix_is_whole():
    inputs = torch.randn(20, 10, generator=torch.Generator().manual_seed(0))
    torch.testing.assert_close(damping._lower_gram(inputs, block=4).tril(), (inputs.T @ inputs).tril())


@pytest.mark.parametrize("tokens", [100, 400], ids=["wider than long", "longer than wide"])
def test_an_attention_sink_does_not_drown_the_small_directions_in_rounding(tokens):
    torch.manual_seed(0)
    kept = torch.randn(tokens, 128) * torch.logspace(0, -1.5, 128) @ torch.linalg.qr(torch.randn(128, 128)).Q
    kept[:10] = 2000 * torch.randn(128)
    single, double = (damping._principal(inputs)[0] for inputs in (kept, kept.double()))

    assert single.median() == pytest.approx(double.median().item(), rel=0.05)


def test_gradient_checkpointing_leaves_the_frozen_layers_out_of_the_backward_pass():
    config = Config()
    config.distill.damping.rank, config.learner.gradient_checkpointing = 4, True
    model = as_trained(tiny_model(0), config.plan, None).train()
    output = model(ids := torch.arange(8)[None], labels=ids, output_hidden_states=True)
    output.loss.backward()

    assert not output.hidden_states[0].requires_grad
    assert all(each.grad is not None for each in model.parameters() if each.requires_grad)


def test_a_pass_that_is_shared_with_the_teacher_is_made_once_and_gives_the_same_bases():
    model, passes = tiny_model(0).eval(), []
    assert enable_prefix_trees(model)
    model.model.register_forward_hook(lambda *_: passes.append(1))
    layers = ["model.layers.1.mlp.down_proj"]
    expected = dict(damping.damped_bases(model, layers, PAIRS[:8], PAIRS[8:], 4))

    for run in (lambda: targets(model, PAIRS[:8], 4), lambda: None):
        passes.clear()
        shared = [damping.SharedPass(PAIRS[:8], run)]
        np.testing.assert_equal(dict(damping.damped_bases(model, layers, [], PAIRS[8:], 4, shared=shared)), expected)
        assert len(passes) == 2


@pytest.mark.parametrize("tokens", [60, 400], ids=["wider than long", "longer than wide"])
def test_the_solve_damps_as_the_median_eigenvalue_would(tokens):
    torch.manual_seed(0)
    kept, vectors = torch.randn(tokens, 96) * torch.logspace(1, -1, 96)[torch.randperm(96)], torch.randn(5, 96)
    median = torch.linalg.svdvals(kept).square().median()
    exact = vectors @ torch.linalg.inv(kept.T @ kept / median + torch.eye(96))

    assert (damping._damping_of(kept)(vectors) - exact).norm() < 0.2 * exact.norm()


def test_the_recorded_tokens_of_a_large_table_come_from_all_of_its_rows(monkeypatch):
    pairs = [([1 + index // 7, 1 + index % 7], [4, 5, 6, 7, 8, 9, 10]) for index in range(40)]
    monkeypatch.setattr(damping, "PASS_TOKENS", 36)
    model, layer = tiny_model(0), "model.layers.1.mlp.down_proj"
    passes = damping._own_passes(model, pairs)
    whole, part = (damping._layer_inputs(model, [layer], passes, lambda: None, share)[layer] for share in (1, 0.25))

    assert len(passes) > 4
    assert [len(each) for each in part] == [-(-len(each) // 4) for each in whole]


def test_a_higher_rank_is_estimated_from_more_of_the_table():
    table = EncodedRows(EncodedRow(index, [index] * 40, [index, 1], []) for index in range(4000))

    assert [damping.tokens_to_read(table, rank) for rank in (64, 512, 1024)] == [48_300, 48_300, 96_564]


def test_subspace_iteration_finds_the_directions_of_the_eigendecomposition(monkeypatch):
    torch.manual_seed(0)
    inputs = torch.randn(300, 200) / torch.arange(1, 201).sqrt()
    exact, _ = damping._principal(inputs, 32)
    monkeypatch.setattr(damping, "EXACT_SIZE", 1)
    values, directions = damping._principal(inputs, 32)

    assert len(values) < len(exact)
    assert (inputs @ directions[:32].T).square().sum() > 0.99 * exact[:32].sum()
    torch.testing.assert_close(damping._principal(inputs, 32)[1], directions)


def test_subspace_iteration_keeps_the_small_directions_beside_a_dominant_one(monkeypatch):
    torch.manual_seed(0)
    inputs = (torch.randn(600, 400) / torch.arange(1, 401)) @ torch.linalg.qr(torch.randn(400, 400)).Q + 1
    exact, _ = damping._principal(inputs.double())
    monkeypatch.setattr(damping, "EXACT_SIZE", 1)
    values, directions = damping._principal(inputs, 64)

    assert exact[0] > 1e5 * exact[48]
    torch.testing.assert_close(values[:48], exact[:48].float(), rtol=0.03, atol=0)
    torch.testing.assert_close(directions[:48] @ directions[:48].T, torch.eye(48), rtol=0, atol=1e-4)


def test_a_gpus_large_passes_record_the_inputs_of_the_small_ones(monkeypatch):
    pairs = [([1, 2, 1 + index // 7, 1 + index % 7], [4, 5, 6, 7, 8 + index % 3, 9, 10]) for index in range(40)]
    monkeypatch.setattr(damping, "PASS_TOKENS", 36)
    monkeypatch.setattr(damping, "JOINED_TOKENS", 120)
    model, layer, passes = tiny_model(0).eval(), "model.layers.1.mlp.down_proj", []
    assert enable_prefix_trees(model)
    model.model.register_forward_hook(lambda *_: passes.append(1))
    monkeypatch.setattr(damping, "damped_basis", lambda kept, taught, _: torch.cat([kept, taught]))

    def recorded(free):
        passes.clear()
        monkeypatch.setattr(damping, "free_bytes", lambda _: free)
        ((_, inputs),) = damping.damped_bases(
            model, [layer], pairs[:30], pairs[10:], 4, stressed=pairs[:2], workspace=9
        )
        return inputs, len(passes)

    small, many = recorded(2 * damping.MAX_BYTES)
    with gpu_layout():
        large, few = recorded(3 * damping.MAX_BYTES)

    assert 2 * few <= many
    np.testing.assert_allclose(large, small, rtol=2e-3, atol=1e-5)


def test_the_inputs_go_to_the_host_if_the_gpu_runs_out_of_memory(monkeypatch, caplog):
    def full(*_):
        raise torch.OutOfMemoryError

    model = tiny_model(0).eval()
    assert enable_prefix_trees(model)
    compute = partial(damping.damped_bases, model, ["model.layers.1.mlp.down_proj"], PAIRS[:8], PAIRS[8:], 4)
    expected = dict(compute())
    monkeypatch.setattr(damping, "free_bytes", lambda _: 3 * damping.MAX_BYTES)
    monkeypatch.setattr(damping, "tree_hidden", full)

    np.testing.assert_equal(damping_task._within_memory(lambda size: compute(workspace=size), 0), expected)
    assert "ran out of memory" in caplog.text
