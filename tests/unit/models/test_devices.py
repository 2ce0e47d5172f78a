"""A frozen model on several devices, and the checks of a loaded model."""

import torch

from raft_ray import models
from raft_ray.config import Dtype, ModelConfig
from raft_ray.models.devices import place_model, role_devices
from raft_ray.models.head import probe

FLOAT32 = ModelConfig(dtype=Dtype.float32)


def test_later_layers_go_to_later_devices_and_the_head_stays_on_the_first():
    model = models.load_model(models.TINY, FLOAT32)
    place_model(model, [torch.device("cpu"), torch.device("meta")])

    assert all(each.is_meta == (".layers.1." in name) for name, each in model.named_parameters())
    assert [len(role_devices(gpus)) for gpus in (0, 0.15, 1, 4)] == [1, 1, 1, 4]


def test_a_spread_model_computes_the_same():
    model = models.load_model(models.TINY, FLOAT32)
    before = probe(model)
    place_model(model, [torch.device("cpu")] * 2)

    assert hasattr(model.model.layers[1], "_hf_hook")
    assert torch.equal(probe(model), before)


def test_the_checks_draw_no_random_numbers_so_that_a_start_without_them_is_the_same():
    model = models.load_model(models.TINY, FLOAT32)
    model.model.layers[0].self_attn.attention_dropout = 0.5
    before = torch.get_rng_state()
    models.check_model(model, models.TINY, dropout=True)

    assert torch.equal(torch.get_rng_state(), before)
