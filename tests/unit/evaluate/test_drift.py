"""Drift equals its definition in float64, whatever the chunk and the batch."""

import copy
from collections.abc import Callable

import pytest
import torch
from architectures.models import change, make_model
from architectures.tokenizers import SIZE
from transformers import PreTrainedModel

from raft_ray.errors import ModelError
from raft_ray.evaluate.drift import DriftReference
from raft_ray.models.head import Head, Pair
from raft_ray.models.output_measures import Drift


def _pairs() -> list[Pair]:
    draw = torch.Generator().manual_seed(3)
    lengths = ((3, 7), (5, 1), (1, 4), (9, 12))
    return [
        (torch.randint(SIZE, (a,), generator=draw).tolist(), torch.randint(SIZE, (b,), generator=draw).tolist())
        for a, b in lengths
    ]


def _perturbed(model: PreTrainedModel, size: float = 0.02) -> PreTrainedModel:
    torch.manual_seed(7)
    return change(copy.deepcopy(model), size)  # type: ignore[no-any-return]


def drift(
    base: PreTrainedModel, tuned: PreTrainedModel, pairs: list[Pair], chunk_size: int = 256, tokens: int = 4096
) -> Drift:
    return DriftReference(base, pairs, tokens=tokens).compare(tuned, chunk_size=chunk_size)


def _by_definition(base: PreTrainedModel, tuned: PreTrainedModel, pairs: list[Pair]) -> tuple[float, float, float, int]:
    """One sequence and one position at a time, softmax and KL in float64."""
    divergences, agreements, first = [], [], []
    for prompt, response in pairs:
        ids = torch.tensor([prompt + response])
        with torch.no_grad():
            both = [model(ids).logits[0].double().softmax(-1) for model in (base, tuned)]
        for place in range(len(response)):
            p, q = (probabilities[len(prompt) + place - 1] for probabilities in both)
            divergences.append(float((p * (p / q).log()).sum()))
            agreements.append(bool(p.argmax() == q.argmax()))
            if place == 0:
                first.append(divergences[-1])
    tokens = len(divergences)
    return sum(divergences) / tokens, sum(first) / len(first), sum(agreements) / tokens, tokens


@pytest.fixture(scope="module")
def base() -> PreTrainedModel:
    return make_model("plain")  # type: ignore[no-any-return]


@pytest.mark.parametrize("name", ["plain", "gemma2"])  # of which one caps its logits
def test_drift_equals_its_definition(name: str) -> None:
    base = make_model(name)
    tuned = _perturbed(base)
    kl, kl_first, agreement, tokens = _by_definition(base, tuned, _pairs())
    for chunk_size, batch in ((1, 1), (5, 20), (256, 4096)):
        result = drift(base, tuned, _pairs(), chunk_size=chunk_size, tokens=batch)
        assert result.kl == pytest.approx(kl, rel=1e-4)
        assert result.kl_first == pytest.approx(kl_first, rel=1e-4)
        assert result.top1_agreement == agreement
        assert (result.tokens, result.rows) == (tokens, 4) == (24, 4)
    assert kl > 0.01
    assert kl_first != pytest.approx(kl, rel=0.01)
    assert 0 < agreement < 1


def test_drift_grows_from_0_with_the_change_and_has_a_direction_and_one_reference_serves_many_models(
    base: PreTrainedModel,
) -> None:
    result = drift(base, copy.deepcopy(base), _pairs())
    assert (result.kl, result.kl_first, result.top1_agreement) == (0.0, 0.0, 1.0)
    reference = DriftReference(base, _pairs())
    assert reference.unchanged() == result
    small, large = (_perturbed(base, size) for size in (0.01, 0.1))
    assert 0 < reference.compare(small).kl < reference.compare(large).kl
    assert reference.compare(large) == drift(base, large, _pairs())
    assert drift(large, base, _pairs()).kl != pytest.approx(reference.compare(large).kl, rel=1e-3)


def test_no_logits_of_more_than_a_chunk_exist(base: PreTrainedModel, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[int] = []
    own = Head.logits

    def watch(head: Head, hidden: torch.Tensor) -> torch.Tensor:
        seen.append(len(hidden))
        return own(head, hidden)

    reference = DriftReference(base, _pairs())
    tuned = _perturbed(base)
    monkeypatch.setattr(Head, "logits", watch)
    # The models' own heads must not run at all.
    monkeypatch.setattr(torch.nn.Linear, "forward", _refuse_vocabulary(torch.nn.Linear.forward))
    reference.compare(tuned, chunk_size=5)
    assert seen
    assert max(seen) == 5


def _refuse_vocabulary(forward: Callable[..., torch.Tensor]) -> Callable[..., torch.Tensor]:
    def checked(layer: torch.nn.Linear, x: torch.Tensor) -> torch.Tensor:
        assert layer.out_features != SIZE, "the model's own head ran"
        return forward(layer, x)

    return checked


def test_empty_answers_are_left_out_and_nothing_at_all_is_an_error(base: PreTrainedModel) -> None:
    pairs = [*_pairs(), ([1, 2], [])]
    assert drift(base, _perturbed(base), pairs) == drift(base, _perturbed(base), _pairs())
    with pytest.raises(ValueError, match="at least one response token"):
        drift(base, base, [([1, 2], [])])


def test_a_broken_model_has_no_drift(base: PreTrainedModel) -> None:
    broken = copy.deepcopy(base)
    with torch.no_grad():
        broken.get_output_embeddings().weight[3] = torch.nan
    with pytest.raises(ModelError, match="not finite"):
        drift(base, broken, _pairs())
