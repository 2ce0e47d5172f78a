"""An adapter's factors, merged by a rollout actor into weights from the model's files."""

import sys
from dataclasses import replace

import pytest
import ray
import torch
from changed_weights import prompt_ids

from actors.distill.student_engine import load_student
from actors.engine.mapped_layers import mapped_linear
from actors.engine.weight_sync import Publisher
from actors.runtime.cluster import actor_options
from raft_ray.errors import RaftError
from raft_ray.models import half_storage
from raft_ray.models.damped_adapter import damped_inputs
from raft_ray.models.probe import model_logprobs
from raft_ray.models.prompts import EncodedRows

ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
ANSWER = list(range(40, 52))


class Served:
    """A rollout actor that takes the tiny model for a large one."""

    def __init__(self, config, folder):
        from actors.distill.rollout import RolloutActor

        half_storage.LARGE_PARAMETERS = 1
        self.actor = RolloutActor(config.plan, folder, EncodedRows(), "served", config.run.dir)

    def logprobs(self, weights, prompt, asleep=False):
        if asleep:
            self.actor.sleep()
        self.actor.load_weights(weights)
        return self.actor._engine.logprobs(prompt, ANSWER)

    def reloads_parts(self):
        return self.actor._reloads_parts

    def mapped_layers(self):
        (model,) = self.actor._engine.llm.collective_rpc(lambda worker: worker.model_runner.get_model())
        layers = {name: getattr(layer, "cpu_linear", None) for name, layer in model.named_modules()}
        return [name for name, linear in layers.items() if getattr(linear, "func", None) is mapped_linear]


def shaken(model, seed):
    drawn = torch.Generator().manual_seed(seed)
    with torch.no_grad():
        for tensor in (each for each in model.parameters() if each.requires_grad):
            tensor.copy_(0.1 * torch.randn(tensor.shape, generator=drawn))
    return torch.tensor(model_logprobs(model.eval(), prompt_ids(), ANSWER))


@pytest.mark.parametrize(
    ("key", "dtype", "tolerance"),
    [
        ("distill.damping.rank=4", "float32", 1e-3),
        ("distill.damping.rank=4", "bfloat16", 0.15),
        ("learner.lora.rank=3", "float32", 1e-3),
    ],
)
def test_an_engine_computes_what_the_learner_does_from_the_factors_alone(
    key, dtype, tolerance, ray_cluster, make_config, half_model, tmp_path, monkeypatch
):
    monkeypatch.setattr(half_storage, "LARGE_PARAMETERS", 1)
    config = make_config(tmp_path, key, f"model.dtype={dtype}", "learner.zero_stage=0")
    model = load_student(config.plan, str(half_model))
    for damped in damped_inputs(model).values():
        damped.basis.normal_(generator=torch.Generator().manual_seed(0))
    publisher = Publisher(config.plan, model, 0, hold=dict)
    options = actor_options(num_cpus=1, num_gpus=0, threads=1)
    served = ray.remote(Served).options(**options).remote(config, str(half_model))
    before = torch.zeros(len(ANSWER))
    for version in range(3):
        expected = shaken(model, version)
        weights = publisher.offer(version)
        found = ray.get(served.logprobs.remote(weights, prompt_ids(), asleep=version == 2), timeout=300)

        torch.testing.assert_close(torch.tensor(found), expected, atol=tolerance, rtol=0)
        assert (expected - before).abs().max() > max(0.01, 2 * tolerance), "an update that does nothing would go unseen"
        assert weights.nbytes == sum(each.nbytes for each in model.parameters() if each.requires_grad)
        before = expected
    assert ray.get(served.reloads_parts.remote())
    # Only the layers that no adapter has changed can stay in the model's files.
    assert len(ray.get(served.mapped_layers.remote())) == (6 if "damping" in key else 0)
    with pytest.raises(RaftError, match="was sent"):
        ray.get(served.logprobs.remote(replace(weights, checksum=1), prompt_ids()), timeout=300)
    ray.kill(served)
