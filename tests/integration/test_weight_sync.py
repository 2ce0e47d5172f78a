"""Weights through vLLM's transfer interface and Ray's object store: the engine answers as the new weights do."""

import sys
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
import ray
import torch
from changed_weights import changed_model, prompt_ids

from actors.engine.weight_sync import WeightVersion, pack
from raft_ray.config import Dtype, ModelConfig, RolloutConfig, SyncBackend, SyncConfig
from raft_ray.models import TINY, load_chat, load_tokenizer, resolve

# Workers cannot import test modules: the probe travels as code.
ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])


class LogprobCheck:
    """An engine and the means to change its weights, in a process of its own."""

    def __init__(self, folder: str, parallel: int = 1) -> None:
        from actors.engine.vllm_engine import Engine
        from actors.engine.weight_sync import WeightReceiver

        model = ModelConfig(dtype=Dtype.float32)
        resources = RolloutConfig(kv_cache_gib=0.125, threads=1, tensor_parallel=parallel)
        self.engine = Engine(folder, model, resources, context=256, weight_sync=SyncBackend.object_store)
        self.receiver = WeightReceiver("probe", self.engine, SyncConfig())

    def load(self, weights: WeightVersion) -> None:
        self.receiver.load_weights(weights)

    def generate(self, ids: list[int], temperature: float = 0.0, seed: int = 0) -> list[int]:
        (completion,) = self.engine.generate([ids], max_new_tokens=12, temperature=temperature, seed=seed)
        return completion.token_ids

    def likeliest(self, ids: list[int], count: int) -> dict[int, float]:
        return self.engine.likeliest(ids, count)

    def stop_on(self, ids: list[int]) -> list[int]:
        """Returns those of before."""
        before, self.engine._stop_ids = self.engine._stop_ids, ids
        return before


def start(*arguments: int) -> Any:
    from actors.runtime.cluster import actor_options

    options = actor_options(num_cpus=1, num_gpus=0, threads=1)
    return ray.remote(LogprobCheck).options(**options).remote(resolve(TINY), *arguments)


@pytest.fixture(scope="module")
def probe(ray_cluster: None) -> Iterator[Any]:
    actor = start()
    yield actor
    ray.kill(actor)


def greedy(model: Any, ids: list[int]) -> list[int]:
    eos = load_tokenizer(resolve(TINY), ModelConfig()).eos_token_id
    out = list(ids)
    for _ in range(12):
        with torch.no_grad():
            out.append(int(model(torch.tensor([out])).logits[0, -1].argmax()))
        if out[-1] == eos:
            break
    return out[len(ids) :]


def test_after_a_sync_the_engine_answers_as_the_new_weights_do(probe: Any) -> None:
    ids = prompt_ids()
    for version in (1, 2):
        model = changed_model(version)
        weights = pack(version, model.named_parameters())
        ray.get(probe.load.remote(weights), timeout=120)
        assert ray.get(probe.generate.remote(ids), timeout=120) == greedy(model, ids)


def test_the_likeliest_next_tokens_are_the_models(probe: Any) -> None:
    ids, model = prompt_ids(), changed_model(4)
    ray.get(probe.load.remote(pack(4, model.named_parameters())), timeout=120)
    own = model(torch.tensor([ids])).logits[0, -1].detach().log_softmax(-1)
    for count in (30, len(own) + 1):
        values, tokens = own.topk(min(count, len(own)))
        found = ray.get(probe.likeliest.remote(ids, count), timeout=120)
        assert found == pytest.approx(dict(zip(tokens.tolist(), values.tolist(), strict=True)), abs=1e-3)


def test_a_completion_ends_with_the_first_token_that_is_a_stop(probe: Any) -> None:
    ids = prompt_ids()
    usual = ray.get(probe.generate.remote(ids), timeout=120)
    before = ray.get(probe.stop_on.remote([usual[2]]), timeout=120)
    assert before == load_chat(resolve(TINY), ModelConfig()).stop_ids
    assert ray.get(probe.generate.remote(ids), timeout=120) == usual[: usual.index(usual[2]) + 1]
    ray.get(probe.stop_on.remote(before), timeout=120)


def test_weights_that_are_not_the_learners_are_refused(probe: Any) -> None:
    weights = pack(3, changed_model(3).named_parameters())
    with pytest.raises(ray.exceptions.RayTaskError, match=r"probe on .*: weights of version 3"):
        ray.get(probe.load.remote(replace(weights, checksum=weights.checksum + 1)), timeout=120)


def test_a_version_that_lacks_a_parameter_is_refused(probe: Any) -> None:
    tensors = [(n, p) for n, p in changed_model(5).named_parameters() if "layers.1.mlp.down_proj" not in n]
    weights = pack(5, tensors)
    with pytest.raises(ray.exceptions.RayTaskError, match=r"lacks weights for .*down_proj"):
        ray.get(probe.load.remote(weights), timeout=120)


def test_the_same_seed_samples_the_same_tokens(probe: Any) -> None:
    weights = pack(6, changed_model(6).named_parameters())
    ray.get(probe.load.remote(weights), timeout=120)
    ids = prompt_ids()
    first, again, other = (ray.get(probe.generate.remote(ids, 1.0, seed), timeout=120) for seed in (1, 1, 2))
    assert first == again
    assert first != other


def test_an_engine_whose_workers_are_processes_of_their_own_takes_up_weights_and_seeds_too(ray_cluster: None) -> None:
    parallel, ids, model = start(2), prompt_ids(), changed_model(8)
    ray.get(parallel.load.remote(pack(8, model.named_parameters())), timeout=400)
    assert ray.get(parallel.generate.remote(ids), timeout=120) == greedy(model, ids)
    first, again = (ray.get(parallel.generate.remote(ids, 1.0, 1), timeout=120) for _ in range(2))
    assert first == again
    ray.kill(parallel)
