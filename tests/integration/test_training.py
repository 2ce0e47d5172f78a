"""Stage 2 for real: Ray, vLLM, DeepSpeed and Ray Train on the tiny model, checked by what a run leaves behind."""

import json
import re
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import torch
from run_files import lines, run
from safetensors.torch import load_file

from actors.distill.metrics import Gauges
from raft_ray.config import Config, Dtype, ModelConfig, RolloutConfig
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.models import TINY, load_model, load_tokenizer, resolve
from raft_ray.runs.records import PHASES

pytestmark = pytest.mark.usefixtures("ray_cluster")
MakeConfig = Callable[..., Config]
CHUNKS = "rollout.batch_rows=2"
ONE = (CHUNKS, "learner.max_steps=2", "learner.max_tokens_per_microbatch=80")


def checkpointed(folder: Path, step: int) -> dict[str, torch.Tensor]:
    """The weights in the checkpoint of a step, below ZeRO-3."""
    (state,) = folder.glob(f"checkpoints/checkpoint_{step:08d}_*/state/mp_rank_00_model_states.pt")
    trained = torch.load(state, weights_only=False)["module"]
    return {name.removeprefix("model."): tensor for name, tensor in trained.items()}


@pytest.fixture(scope="module")
def one(ray_cluster: None, tmp_path_factory: pytest.TempPathFactory, make_config: MakeConfig) -> Path:
    """Two steps with one process of each role, whose learner accumulates."""
    return run(make_config(tmp_path_factory.mktemp("one") / "run", *ONE))


@pytest.fixture(scope="module")
def two_of_each(ray_cluster: None, tmp_path_factory: pytest.TempPathFactory, make_config: MakeConfig) -> Path:
    """Five steps at ZeRO-2 with two processes of each role, and checkpoints of steps 2, 4 and 5."""
    keys = ("learner.num_workers=2", "learner.zero_stage=2", "rollout.actors=2", "teacher.actors=2")
    kept = ("learner.checkpoint_every=2", "learner.keep=3")
    return run(make_config(tmp_path_factory.mktemp("two") / "run", *keys, *kept))


def test_two_learners_and_two_rollout_actors_leave_a_complete_record(two_of_each: Path) -> None:
    folder = two_of_each
    metrics, trace = lines(folder / "metrics.jsonl"), lines(folder / "trace.jsonl")
    assert [line["step"] for line in metrics] == [0, 1, 2, 3, 4]
    balancer = EmaBalancer(0.9, max_lambda=20.0)
    for line in metrics:
        assert line["epoch"] == (0 if line["step"] < 3 else 1)
        assert line["rows"] == 4
        assert line["lambda"] == pytest.approx(balancer.update(line["sft_loss"], line["kl_loss"]), rel=1e-9)
        assert line["loss"] == pytest.approx(line["sft_loss"] + line["lambda"] * line["kl_loss"], rel=1e-9)
        assert line["ce_kl_ratio"] == pytest.approx(line["sft_loss"] / (line["lambda"] * line["kl_loss"]), rel=1e-9)
        assert line["staleness"] == line["staleness_max"] == 0
        assert 0 < line["teacher_mass"] <= 1
        assert 0 < line["student_mass"] <= 1
        assert 1 <= line["response_length"] <= 8
        assert 0 <= line["truncated"] <= 1
        assert line["target_bytes_per_token"] == 6 * 64
        assert line["lr"] == 1e-3
        assert line["grad_norm"] > 0
        assert line["tokens"] > 0
        assert set(line["seconds"]) == set(PHASES)
        assert line["seconds"]["total"] > 0
    seen = Counter((line["epoch"], line["row"]) for line in trace)
    assert all(count == 1 for count in seen.values())
    assert {row for epoch, row in seen if epoch == 0} == set(range(10))
    assert all(line["version"] == line["step"] for line in trace)
    assert {line["rollout"] for line in trace} == {"rollout-0", "rollout-1"}
    assert {path.name for path in (folder / "logs").iterdir()} >= {
        "rollout-0.log",
        "rollout-1.log",
        "teacher-0.log",
        "teacher-1.log",
        "learner-0.log",
        "learner-1.log",
    }
    assert any((folder / "tensorboard").iterdir())
    assert any((folder / "checkpoints").glob("checkpoint_*"))
    assert (folder / "config.yaml").exists()


def test_samples_do_not_depend_on_the_number_of_actors_when_chunks_are_fixed(
    one: Path, tmp_path: Path, make_config: MakeConfig
) -> None:
    """So a run resumed on another number of rollout actors is the same run, bit for bit."""
    two = run(make_config(tmp_path / "two", *ONE, "rollout.actors=2"))
    assert (two / "model" / "model.safetensors").read_bytes() == (one / "model" / "model.safetensors").read_bytes()


def test_two_ranks_and_sharded_weights_train_what_one_rank_trains(
    one: Path, two_of_each: Path, tmp_path: Path, make_config: MakeConfig
) -> None:
    """Accumulation on one rank, ZeRO-2 and ZeRO-3 on two: the same losses, λ and weights, to rounding."""
    original = dict(load_model(resolve(TINY), ModelConfig(dtype=Dtype.float32)).named_parameters())
    want = load_file(one / "model" / "model.safetensors")
    keys = (CHUNKS, "learner.max_steps=2", "learner.num_workers=2", "learner.zero_stage=3")
    sharded = run(make_config(tmp_path / "sharded", *keys))
    # Two actors cut a step as `CHUNKS` does. Their run is longer: its model is its last checkpoint's, its first counts.
    exported, last = load_file(two_of_each / "model" / "model.safetensors"), checkpointed(two_of_each, 5)
    assert all(torch.equal(tensor, last[name]) for name, tensor in exported.items())
    first = {name: tensor for name, tensor in checkpointed(two_of_each, 2).items() if name in exported}
    for two, found in ((two_of_each, first), (sharded, load_file(sharded / "model" / "model.safetensors"))):
        for a, b in zip(lines(one / "metrics.jsonl"), lines(two / "metrics.jsonl")[:2], strict=True):
            for key in ("sft_loss", "kl_loss", "lambda", "loss", "grad_norm"):
                assert a[key] == pytest.approx(b[key], rel=1e-4)
            assert a["response_length"] == b["response_length"]
        assert found.keys() == want.keys()
        for name, tensor in want.items():
            moved = float((tensor - original[name].detach()).abs().max())
            assert moved > 0
            assert float((tensor - found[name]).abs().max()) < 0.05 * moved


def test_the_exported_model_answers_in_vllm_as_in_transformers_and_is_the_trained_one(
    undisturbed_run: Path,
) -> None:
    folder = undisturbed_run
    model: Any = load_model(str(folder / "model"), ModelConfig(dtype=Dtype.float32)).eval()
    trained = checkpointed(folder, 4)
    for name, parameter in model.named_parameters():
        assert torch.equal(parameter, trained[name])
    tokenizer = load_tokenizer(str(folder / "model"), ModelConfig())
    text = tokenizer.apply_chat_template(
        [{"role": "user", "content": "What do bees make?"}], tokenize=False, add_generation_prompt=True
    )
    ids = tokenizer.encode(text, add_special_tokens=False)
    out = model.generate(torch.tensor([ids]), max_new_tokens=8, do_sample=False)[0, len(ids) :].tolist()
    assert vllm_greedy(str(folder / "model"), ids, 8) == out


def vllm_greedy(model: str, ids: list[int], count: int) -> list[int]:
    import ray

    from actors.runtime.cluster import actor_options

    @ray.remote
    def answer() -> list[int]:
        from actors.engine.vllm_engine import Engine

        engine = Engine(model, ModelConfig(dtype=Dtype.float32), RolloutConfig(kv_cache_gib=0.125), context=256)
        return engine.generate([ids], max_new_tokens=count, temperature=0.0)[0].token_ids

    options = actor_options(num_cpus=1, num_gpus=0, threads=1)
    found: list[int] = ray.get(answer.options(**options).remote(), timeout=400)
    return found


def test_every_query_of_the_grafana_dashboard_names_a_metric_that_a_run_exports(one):
    dashboard = json.loads((Path(__file__).parents[2] / "cluster" / "grafana.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    with patch("actors.distill.metrics.Gauge") as gauge:
        Gauges(one).set(lines(one / "metrics.jsonl")[-1])
    exported = {f"ray_{made.args[0]}" for made in gauge.call_args_list}

    assert queries
    assert {re.search(r"(\w+)\{", query)[1] for query in queries} <= exported
