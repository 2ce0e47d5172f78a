"""Whole runs on architectures with windows, caps and experts: engine, teacher and learner agree from the first step."""

import json
import time
from collections.abc import Callable
from pathlib import Path

import pytest
import ray

from actors.distill.trial import try_model
from actors.generation.engines import engine_pools, model_of, plan_pool
from actors.run import run, train
from raft_ray import models
from raft_ray.config import Config, Dtype, ModelConfig
from raft_ray.errors import ModelError, RaftError
from raft_ray.generation.requests import Request

from .models import SHARING, write_model

HOT = ("learner.lora.rank=4", "sync.adapter=hot")


@pytest.mark.parametrize("name", ["gemma2", "qwen3moe"])
def test_a_teacher_that_reads_what_the_student_reads_has_kl_0_at_step_0(
    name: str, ray_cluster: None, make_config: Callable[..., Config], tmp_path: Path
) -> None:
    folder = write_model(name, tmp_path / "model")
    overrides = (f"model.path={folder}", "distill.method=opd", "learner.max_steps=2", "rollout.max_new_tokens=24")
    config = make_config(tmp_path / "run", *overrides)
    exported = train(config)
    first, second = (json.loads(line) for line in (tmp_path / "run" / "metrics.jsonl").read_text().splitlines())
    assert first["kl_loss"] <= 1e-5
    assert second["kl_loss"] > 1e-5
    events = tmp_path / "run" / "events.jsonl"
    told = events.read_text() if events.exists() else ""
    assert ("prompts are not shared: " in told) is not SHARING[name]
    models.check_weights(str(exported), ModelConfig(dtype=Dtype.float32))
    if not SHARING[name]:
        with pytest.raises(RaftError, match=r"learner\.share_prompt=true: .* computes other hidden states"):
            train(make_config(tmp_path / "shared", *overrides, "learner.share_prompt=true", "learner.max_restarts=0"))


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("bloom", r"^sync\.adapter=hot: BloomForCausalLM does not support LoRA.*; set sync\.adapter=merged$"),
        ("glm4", r"^trial on \S+: sync\.adapter=hot: .*gate_up_proj.*; set sync\.adapter=merged, or .*target_modules$"),
    ],
    ids=["bloom", "glm4"],
)
def test_an_adapter_that_engines_cannot_swap_is_refused_before_stage_1(
    name: str, why: str, ray_cluster: None, make_config: Callable[..., Config], tmp_path: Path
) -> None:
    model = (f"model.path={write_model(name, tmp_path / 'model')}", "model.context=256")
    config = make_config(tmp_path / "run", *model, *HOT, "refine.enabled=true", "distill.target=fused")
    with pytest.raises(RaftError, match=why):
        run(config)
    assert not (tmp_path / "run" / "refined").exists()


def test_an_adapter_that_they_can_swap_passes_the_trial(
    ray_cluster: None, make_config: Callable[..., Config], tiny_model: Path, tmp_path: Path
) -> None:
    try_model(make_config(tmp_path, *HOT, "learner.zero_stage=3").plan, str(tiny_model), tmp_path)


def test_a_trial_that_hangs_is_named_and_leaves_its_place_to_the_next(
    ray_cluster: None, make_config: Callable[..., Config], tiny_model: Path, tmp_path: Path
) -> None:
    most = f"learner.num_cpus={ray.cluster_resources()['CPU'] // 2 + 1}"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("actors.distill.trial._load", lambda *_: time.sleep(600))
        with pytest.raises(RaftError, match=r"^a learner's trial .* after 2 s; raise learner\.timeout$"):
            try_model(make_config(tmp_path, most, "learner.timeout=2").plan, str(tiny_model), tmp_path)
    try_model(make_config(tmp_path, most, "learner.timeout=200").plan, str(tiny_model), tmp_path)


def test_no_engine_of_a_pool_writes_for_a_model_that_vllm_computes_otherwise(
    ray_cluster: None, make_config: Callable[..., Config], tmp_path: Path
) -> None:
    """vLLM's window for Cohere 2 is one token longer. Stage 1, replay and judges all write through such pools."""
    config = make_config(tmp_path, f"model.path={write_model('cohere2', tmp_path / 'model')}", "refine.actors=2")
    with engine_pools([plan_pool(config, "self")], str(tmp_path)) as pools:
        generate = model_of(config.refine, "self", pools)
        for _ in range(3):  # Each engine has its turn.
            with pytest.raises(ModelError, match=r"^model\.path=.* differently, by .* so refine-self-0 on .* the two$"):
                generate([Request([{"role": "user", "content": "a"}])], temperature=1.0, max_new_tokens=2, seed=0)
