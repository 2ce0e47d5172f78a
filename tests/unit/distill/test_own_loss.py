"""A loss of the user's own, which `distill.loss` names by import path."""

import pytest
import torch
from torch.nn.functional import cross_entropy

from raft_ray.config import Loss, settings
from raft_ray.distill.losses import sft_loss
from raft_ray.errors import ConfigError


def squared(logits, labels):
    return cross_entropy(logits, labels, reduction="none") ** 2


def reduced(logits, labels):
    return cross_entropy(logits, labels)


def detached(logits, labels):
    return squared(logits, labels).detach()


def failing(logits, labels):
    return logits @ labels


def inputs(tokens=7):
    generator = torch.Generator().manual_seed(0)
    hidden, head = (torch.randn(rows, 4, generator=generator, requires_grad=True) for rows in (tokens, 11))
    return hidden, head, torch.randint(11, (tokens,), generator=generator), torch.rand(tokens, generator=generator)


def test_its_value_and_gradients_in_chunks_are_those_of_the_whole_batch():
    hidden, head, labels, weight = inputs()
    nats = []
    found = sft_loss(hidden, head, labels, weight, chunk_size=3, loss=f"{__name__}:squared", token_nats=nats)
    expected = (squared(hidden @ head.T, labels) * weight).sum()

    torch.testing.assert_close(found, expected)
    torch.testing.assert_close(*(torch.autograd.grad(loss, (hidden, head)) for loss in (found, expected)))
    torch.testing.assert_close(torch.cat(nats), cross_entropy(hidden @ head.T, labels, reduction="none").detach())


def test_it_is_not_called_for_a_stream_without_answers():
    assert sft_loss(*inputs(tokens=0), loss=f"{__name__}:failing") == 0


@pytest.mark.parametrize("name", ["reduced", "detached", "failing"])
def test_a_function_that_gives_no_loss_for_each_token_is_refused(name):
    with pytest.raises(ConfigError, match=f"^distill.loss={__name__}:{name}"):
        sft_loss(*inputs(), loss=f"{__name__}:{name}")


def test_a_config_tells_a_named_loss_from_an_import_path():
    assert settings.load("sft", ["distill.loss=dft"]).distill.loss is Loss.dft
    assert settings.load("sft", ["distill.loss=mine:focal"]).distill.loss == "mine:focal"
