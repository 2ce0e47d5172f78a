"""Changes that are smaller than the gaps of half precision survive wherever weights are rounded to it."""

from pathlib import Path
from typing import Any

import peft
import pytest
import torch
from adapter_fixture import FLOAT32, save_adapter

from actors.engine.weights import full_tensors
from raft_ray import models
from raft_ray.compare.derived import interpolate
from raft_ray.models.rounding import PERIOD, Noise, dither

halves = pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])


def kept(base: torch.Tensor, exact: torch.Tensor, rounded: torch.Tensor) -> float:
    """The share of the change from `base` to `exact` that `rounded` has."""
    wanted, found = exact.double() - base, rounded.double() - base
    return float((found * wanted).sum() / wanted.square().sum())


def drawn(count: int, dtype: torch.dtype) -> torch.Tensor:
    return torch.randn(count, generator=torch.Generator().manual_seed(9)).to(dtype)


@halves
def test_every_number_of_half_precision_stays_itself(dtype: torch.dtype) -> None:
    every = torch.arange(-(2**15), 2**15).short().view(dtype)
    numbers = every[~every.isnan()].repeat(40)
    assert torch.equal(
        dither(numbers.float(), dtype, Noise.merging).to(dtype).view(torch.int16), numbers.view(torch.int16)
    )


@halves
def test_what_is_not_finite_does_not_become_so(dtype: torch.dtype) -> None:
    of_gpus = torch.tensor([2**31 - 1, -1], dtype=torch.int32).view(torch.float32)
    broken = torch.cat([torch.tensor([torch.nan, torch.inf, -torch.inf]), of_gpus]).repeat(100)
    assert not dither(broken, dtype, Noise.merging).to(dtype).isfinite().any()


@halves
@pytest.mark.parametrize("share", [0.02, 0.3, 0.9])
@pytest.mark.parametrize(("weight", "towards"), [(1.0, 2.0), (1.0, 0.0), (-0.3, 0.0), (-0.3, -1.0)])
def test_a_weight_becomes_its_neighbour_as_often_as_it_is_near_it(
    dtype: torch.dtype, share: float, weight: float, towards: float
) -> None:
    base = torch.full((200_000,), weight, dtype=dtype)
    neighbour = base.nextafter(torch.tensor(towards, dtype=dtype))
    found = dither(base.float().lerp(neighbour.float(), share), dtype, Noise.merging).to(dtype)
    assert ((found == base) | (found == neighbour)).all()
    assert (found == neighbour).float().mean() == pytest.approx(share, rel=0.05)


def test_the_noise_follows_from_the_place_alone() -> None:
    weight, state = drawn(PERIOD + 9, torch.float32), torch.get_rng_state()
    whole = dither(weight.clone(), torch.bfloat16, Noise.training)
    for start in (5, PERIOD + 2):
        assert torch.equal(dither(weight[start:].clone(), torch.bfloat16, Noise.training, start), whole[start:])
    by_columns = weight.view(2, -1).T.contiguous().T
    assert torch.equal(dither(by_columns, torch.bfloat16, Noise.training).flatten(), whole)
    assert torch.equal(torch.get_rng_state(), state)


@halves
@pytest.mark.parametrize("alpha", [0.25, 0.5, 0.75])
@pytest.mark.parametrize("noise", [Noise.training, Noise.merging])
def test_an_interpolation_has_its_share_of_a_model_that_was_rounded_before(
    dtype: torch.dtype, alpha: float, noise: Noise
) -> None:
    base = drawn(200_000, dtype)
    tuned = dither(base.float() * (1 + torch.finfo(dtype).eps / 10), dtype, noise).to(dtype)
    assert kept(base, tuned, interpolate(base, tuned, alpha=alpha)) == pytest.approx(alpha, abs=0.03)


def test_what_training_left_of_a_finer_base_is_not_interpolated() -> None:
    base = drawn(1000, torch.float32)
    assert torch.equal(interpolate(base, base.bfloat16(), alpha=0.5), base.bfloat16())


def flat(model: Any, dtype: torch.dtype | None = None) -> torch.Tensor:
    return torch.cat([tensor.flatten() for _, tensor in full_tensors(model, 0, dtype=dtype)])


@pytest.fixture
def folder(tiny_model: Path, tmp_path: Path) -> str:
    """Of a base in bfloat16."""
    models.load_model(str(tiny_model), FLOAT32).bfloat16().save_pretrained(tmp_path / "base")
    models.load_tokenizer(str(tiny_model), FLOAT32).save_pretrained(tmp_path / "base")
    return str(tmp_path / "base")


@pytest.mark.parametrize("trained_in", [torch.float32, torch.bfloat16])
def test_an_untrained_dora_changes_no_weight(folder: str, tmp_path: Path, trained_in: torch.dtype) -> None:
    base: Any = models.load_model(folder, FLOAT32, trained_in)
    before = flat(base, torch.bfloat16)
    settings = peft.LoraConfig(task_type="CAUSAL_LM", use_dora=True, target_modules="all-linear")
    peft.get_peft_model(base, settings, autocast_adapter_dtype=False).save_pretrained(str(tmp_path / "dora"))
    assert torch.equal(flat(models.adapted_model(folder, str(tmp_path / "dora"), FLOAT32)), before)


def test_engines_and_merged_models_have_all_of_a_small_adapter(folder: str, tiny_model: Path, tmp_path: Path) -> None:
    base = models.load_model(folder, FLOAT32)
    adapter = str(save_adapter(tiny_model, tmp_path / "adapter", lora_alpha=0.002, target_modules="all-linear"))
    learner = models.adapted_model(folder, adapter, FLOAT32)
    exact = flat(learner, torch.float32)
    assert kept(flat(base), exact, exact.bfloat16()) < 0.7
    assert kept(flat(base), exact, flat(learner)) == pytest.approx(1, abs=0.05)
    models.write_merged(folder, adapter, FLOAT32, tmp_path / "merged")
    assert torch.equal(flat(models.load_model(str(tmp_path / "merged"), FLOAT32)), flat(learner).float())
