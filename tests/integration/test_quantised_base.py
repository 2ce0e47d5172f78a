"""Learners whose frozen base has 4 or 8 bits."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import quantised_learner
import ray
import step_fixture
import torch
from run_files import lines
from safetensors.torch import load_file

from raft_ray import models
from raft_ray.config import Config

pytestmark = [pytest.mark.usefixtures("ray_cluster"), pytest.mark.parametrize("base", ["4bit", "8bit"])]
# Workers cannot import them.
for module in (quantised_learner, step_fixture):
    ray.cloudpickle.register_pickle_by_value(module)


def test_a_learner_computes_what_engines_are_given(base: str) -> None:
    from actors.runtime.cluster import actor_options

    options = actor_options(num_cpus=1, num_gpus=0, threads=1)
    checked: Any = ray.remote(max_calls=1)(quantised_learner.check).options(**options)
    ray.get(checked.remote(base), timeout=500)


def test_a_run_on_a_quantised_base_ends_with_the_original_weights_and_its_adapter(
    base: str, make_config: Callable[..., Config], tmp_path: Path
) -> None:
    from actors.run import train

    keys = ("learner.lora.rank=4", f"learner.lora.base={base}", "learner.lr=0.01", "teacher.place=learner")
    train(make_config(tmp_path / "run", *keys, "sync.adapter=hot", "rollout.sleep_mode=true", "learner.max_steps=2"))

    assert [line["version"] for line in lines(tmp_path / "run" / "trace.jsonl")] == [0] * 4 + [1] * 4
    model = load_file(tmp_path / "run" / "model" / "model.safetensors")
    adapter = load_file(tmp_path / "run" / "adapter" / "adapter_model.safetensors")
    original = load_file(Path(models.resolve(models.TINY)) / "model.safetensors")
    assert model.keys() == original.keys()
    adapted = 0
    for name, weight in original.items():
        a = adapter.get(f"base_model.model.{name.removesuffix('.weight')}.lora_A.weight")
        if a is None:
            assert torch.equal(model[name], weight.to(model[name].dtype)), name
            continue
        b = adapter[f"base_model.model.{name.removesuffix('.weight')}.lora_B.weight"]
        whole = weight.float() + 32 / 4 * (b.float() @ a.float())
        assert torch.allclose(model[name].float(), whole, rtol=0.01, atol=1e-4), name
        adapted += 1
    assert adapted == 14
