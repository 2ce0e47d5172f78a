"""Learners with other optimizers, offloaded states, weights and activations: they train what the ordinary one does, and
go on from their checkpoints bit for bit."""

import os
import sys
from collections.abc import Callable
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import ray
import torch
from gpu_attention import gpu_layout
from step_fixture import rows_and_samples

from raft_ray.config import Config, Dtype
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.distill.step import train_step
from raft_ray.distill.student import Student, make_micro_batches
from raft_ray.errors import RaftError
from raft_ray.models import TINY, resolve
from raft_ray.models.prefix_tree import tree_depth
from raft_ray.models.prompts import EncodedRow

pytestmark = pytest.mark.usefixtures("ray_cluster")
# Workers cannot import test modules.
ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
HALF, CHECKPOINTED = "model.dtype=bfloat16", "learner.gradient_checkpointing=true"
UNCLIPPED = "learner.grad_clip=1e9"
"""DeepSpeed sums the norm of offloaded gradients in another precision, so clipped ones may differ by an ulp."""


def rows() -> list[EncodedRow]:
    drawn = np.random.default_rng(0)
    lengths = range(5, 9)
    return [
        EncodedRow(i, drawn.integers(3, 400, length).tolist(), drawn.integers(3, 400, 4).tolist(), [])
        for i, length in enumerate(lengths)
    ]


def trained(config: Config, folder: str, checkpoint: Path) -> list[torch.Tensor]:
    """All weights in a row: the original ones, those after three steps, and those after two, a checkpoint and one more.
    Each step has several micro-batches."""

    from actors.distill.checkpoint import weights_only
    from actors.distill.student_engine import make_engine
    from actors.engine.weights import full_tensors

    os.environ |= {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1"}
    torch.distributed.init_process_group("gloo", init_method=f"file://{checkpoint}.store", rank=0, world_size=1)

    def weights(engine: Any) -> torch.Tensor:
        tensors = full_tensors(engine.module.model, config.learner.zero_stage, dtype=torch.float32)
        return torch.cat([tensor.flatten().clone() for _, tensor in tensors])

    if config.learner.zero_stage == 3:
        # DeepSpeed would move the whole model to a GPU, which may not hold it.
        Student.to = None  # type: ignore[assignment]
    found = []
    batches = make_micro_batches(rows(), None, total=4, tokens=24, share_prompt=True)
    assert len(batches) > 1
    for resumes in (False, True):
        engine = make_engine(config.plan, folder)
        # Rounded rotary frequencies would turn every later position by another angle than the engines do.
        assert engine.module.model.model.rotary_emb.inv_freq.dtype is torch.float32
        found += [] if resumes else [weights(engine)]
        for step in range(3):
            if resumes and step == 2:
                engine.save_checkpoint(str(checkpoint), tag="state")
                engine = make_engine(config.plan, folder)
                with weights_only():
                    assert engine.load_checkpoint(str(checkpoint), tag="state", load_module_strict=False)[0]
            train_step(engine, batches, balancer=EmaBalancer(), ranks=1, keep_graph=True, reduce=list)
        found.append(weights(engine))
    return found


@pytest.mark.parametrize(
    ("stage", "keys", "allowed"),
    [
        (2, ("learner.offload=[optimizer]",), 1e-5),
        (2, ("learner.offload=[optimizer]", UNCLIPPED), 0.0),
        (2, ("learner.offload=[optimizer,activations]", CHECKPOINTED, HALF, UNCLIPPED), 0.0),
        (3, ("learner.offload=[optimizer,parameters]", HALF), 0.01),
        (0, ("learner.optimizer=adamw_8bit",), 0.3),
        (0, ("learner.optimizer=adamw_8bit", HALF), 0.3),
        (2, ("learner.optimizer=adamw_8bit", HALF), 0.3),
        (3, ("learner.optimizer=adamw_8bit",), 0.3),
    ],
)
def test_it_trains_what_the_ordinary_learner_does_and_resumes_bit_for_bit(
    stage: int, keys: tuple[str, ...], allowed: float, make_config: Callable[..., Config], tmp_path: Path
) -> None:
    from actors.runtime.cluster import actor_options

    folder = resolve(TINY)
    options = actor_options(num_cpus=1, num_gpus=0, threads=1)
    run: Any = ray.remote(max_calls=1)(trained).options(**options)
    common = [f"learner.zero_stage={stage}", *(key for key in keys if key in (HALF, UNCLIPPED))]
    plain, other = (
        run.remote(make_config(tmp_path / name, "learner.threads=1", *more), folder, tmp_path / name)
        for name, more in (("plain", common), ("other", [*common, *keys]))
    )
    (start, want, _), (_, whole, parts) = ray.get([plain, other], timeout=500)
    assert torch.equal(parts, whole)
    assert (want - start).norm() > 0
    assert (want - whole).norm() <= allowed * (want - start).norm()


def first_steps(configs: list[Config], folder: str, store: Path, rank: int, ranks: int) -> list[list[torch.Tensor]]:
    """For each config all trained weights in a row: the model's and the masters, before a step and after it."""
    from deepspeed.utils import safe_get_full_fp32_param

    from actors.distill.student_engine import make_engine
    from actors.engine.weights import adapter_tensors

    os.environ |= {"RANK": str(rank), "LOCAL_RANK": str(rank), "WORLD_SIZE": str(ranks)}
    torch.distributed.init_process_group("gloo", init_method=f"file://{store}", rank=rank, world_size=ranks)

    def weights(engine: Any) -> list[torch.Tensor]:
        seen = dict(adapter_tensors(engine.module, engine.zero_optimization_stage()))
        parameters = [engine.module.get_parameter(name) for name in seen]
        if engine.zero_optimization():
            masters = list(map(safe_get_full_fp32_param, parameters))
        else:
            masters = list(
                map(dict(zip(engine.optimizer.weights, engine.optimizer.masters, strict=True)).get, parameters)
            )
        return [torch.cat([each.detach().flatten() for each in kind]).float() for kind in (seen.values(), masters)]

    found = []
    batches = make_micro_batches(rows(), None, total=4 * ranks, tokens=200, share_prompt=True)
    for config in configs:
        engine = make_engine(config.plan, folder)
        before = weights(engine)
        train_step(engine, batches, balancer=EmaBalancer(), ranks=ranks, keep_graph=True, reduce=list)
        found.append(before + weights(engine))
    return found


def test_in_half_precision_a_small_first_step_reaches_the_model_however_it_is_sharded(
    make_config: Callable[..., Config], tmp_path: Path
) -> None:
    from actors.runtime.cluster import actor_options

    run: Any = ray.remote(max_calls=1)(first_steps).options(**actor_options(num_cpus=0, num_gpus=0, threads=1))
    configs = [
        make_config(tmp_path, HALF, "learner.lr=5e-6", f"learner.zero_stage={stage}", f"learner.offload=[{offload}]")
        for stage, offload in ((0, ""), (1, ""), (2, ""), (2, "optimizer"), (3, ""), (3, "optimizer,parameters"))
    ]
    # Three ranks divide few tensors evenly.
    calls = [run.remote(configs, resolve(TINY), tmp_path / "store", rank, 3) for rank in range(3)]
    found = ray.get(calls, timeout=500)[0]
    for before, masters, after, moved in found:
        assert torch.equal(masters.bfloat16().float(), before)
        assert torch.equal(masters, found[0][1])
        step = moved - masters
        assert (after - before) @ step / (step @ step) == pytest.approx(1, abs=0.1)


def trees_and_padding(config, folder, store):
    """Returns the losses and gradient norms of two steps with kept trees under ZeRO 3, and of the plainest path."""
    from actors.distill.student_engine import make_engine
    from raft_ray.distill import losses

    os.environ |= {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1"}
    torch.distributed.init_process_group("gloo", init_method=f"file://{store}", rank=0, world_size=1)
    scored, found = rows_and_samples(6), []
    for is_fast in (False, True):
        config.learner.zero_stage, losses.prefers_sparse = 3 * is_fast, lambda *_, is_fast=is_fast: is_fast
        engine, balancer = make_engine(config.plan, folder), EmaBalancer()
        depth = tree_depth(engine.module.model) * is_fast
        batches = make_micro_batches(*scored, total=6, tokens=30, share_prompt=False, tree_depth=depth)
        assert all((batch.tree is not None) == is_fast for batch in batches)
        found.append([])
        for _ in range(2):
            step = train_step(engine, batches, balancer=balancer, ranks=1, keep_graph=is_fast, reduce=list)
            found[-1] += [step.sft, step.kl, float(engine.get_global_grad_norm())]
    return found


@pytest.mark.parametrize("rank", [0, 4])
def test_kept_trees_with_a_sparse_head_train_under_zero_3_what_padded_rows_do(make_config, tmp_path, rank):
    config = make_config(tmp_path, f"learner.lora.rank={rank}", "learner.lr=1e-4")
    task = ray.remote(max_calls=1)(trees_and_padding).remote(config, resolve(TINY), tmp_path / "store")
    plain, fast = ray.get(task, timeout=300)

    assert fast == pytest.approx(plain, rel=1e-5)


def gradient_norms(config, folder, store):
    """Returns the gradient norms of two steps, with two passes and with kept graphs, for each stage and precision."""
    from actors.distill.student_engine import make_engine

    os.environ |= {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1"}
    torch.distributed.init_process_group("gloo", init_method=f"file://{store}", rank=0, world_size=1)
    batches, found = make_micro_batches(*rows_and_samples(3), total=3, tokens=1, share_prompt=True), ({}, {})
    for stage, dtype, keeps in product((1, 2, 3), (Dtype.float32, Dtype.bfloat16), (False, True)):
        config.learner.zero_stage, config.model.dtype = stage, dtype
        engine = make_engine(config.plan, folder)
        for step in range(2):
            train_step(engine, batches, balancer=EmaBalancer(), ranks=1, keep_graph=keeps, reduce=list)
            found[keeps][stage, dtype, step] = float(engine.get_global_grad_norm())
    return found


def test_zero_adds_up_the_gradients_of_kept_graphs(make_config, tmp_path):
    task = ray.remote(max_calls=1)(gradient_norms).remote(make_config(tmp_path), resolve(TINY), tmp_path / "store")
    two_passes, kept = ray.get(task, timeout=300)

    assert kept == pytest.approx(two_passes, rel=1e-5)


def half_precision_steps(config, folder, store):
    """Returns the gradient norms and the masters' changes in a step of many micro-batches, at ZeRO 0 and 2."""
    from deepspeed.utils import safe_get_full_fp32_param

    from actors.distill.student_engine import make_engine

    os.environ |= {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1"}
    torch.distributed.init_process_group("gloo", init_method=f"file://{store}", rank=0, world_size=1)
    batches, found = make_micro_batches(rows() * 8, None, total=32, tokens=1, share_prompt=True), []

    def masters(engine):
        own = engine.optimizer.masters if stage == 0 else map(safe_get_full_fp32_param, engine.module.parameters())
        return torch.cat([each.detach().flatten() for each in own])

    for stage in (0, 2):
        config.learner.zero_stage = stage
        engine = make_engine(config.plan, folder)
        before = masters(engine)
        train_step(engine, batches, balancer=EmaBalancer(), ranks=1, keep_graph=True, reduce=list)
        found.append((float(engine.get_global_grad_norm()), masters(engine) - before))
    return found


def test_a_single_rank_without_zero_adds_gradients_up_in_float32_and_takes_the_step_of_zero_2(make_config, tmp_path):
    task = ray.remote(max_calls=1)(half_precision_steps)
    config = make_config(tmp_path, HALF, "learner.grad_clip=0.01")
    (norm, step), (wanted_norm, wanted) = ray.get(task.remote(config, resolve(TINY), tmp_path / "store"), timeout=300)

    assert norm == pytest.approx(wanted_norm, rel=1e-5)
    assert (step - wanted).norm() <= 1e-3 * wanted.norm()


def steps_with_little_memory(config, folder, store):
    """Takes two steps on a mocked GPU: with room, with a backward pass that fails above 30 tokens, and under ZeRO."""
    from actors.distill import step_runner
    from actors.distill.ranks import Ranks
    from actors.distill.student_engine import make_engine
    from raft_ray.distill import pass_sizes

    os.environ |= {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1"}
    torch.distributed.init_process_group("gloo", init_method=f"file://{store}", rank=0, world_size=1)
    step_runner.gpu_room, pass_sizes.MIN_TOKENS = lambda *_: 1e6, 1
    scored, found = list(zip(*rows_and_samples(6), strict=True)), []

    def limit(most, _, __, hidden):
        def fail(_):
            if hidden.shape[1] > most:
                raise torch.OutOfMemoryError

        if hidden.requires_grad:  # The layers above have their gradients by then.
            hidden.register_hook(fail)

    for stage, most in ((0, 1000), (0, 30), (0, 1), (2, 30)):
        config.learner.zero_stage = stage
        engine, balancer, notices = make_engine(config.plan, folder), EmaBalancer(), []
        engine.module.costs = pass_sizes.PassCosts(layers=2, per_layer=100, per_checkpoint=50, per_batch=0, logits=0)
        engine.module.model.get_input_embeddings().register_forward_hook(partial(limit, most))
        options = {"share_prompt": True, "ranks": Ranks(1, engine.device), "notify": notices.append}
        runner = step_runner.StepRunner(engine, config.plan, folder, **options)
        seen = []
        try:
            for _ in range(2):
                step = runner.step(scored, balancer)
                numbers = [step.losses.sft, step.losses.weight, float(engine.get_global_grad_norm())]
                seen.append((numbers, len(step.batches), len(notices)))
        except Exception as error:
            seen = error
        found.append(seen)
    return found


@pytest.mark.parametrize(("dtype", "allowed"), [("float32", 1e-4), ("bfloat16", 0.02)])
def test_a_step_that_runs_out_of_memory_is_repeated_in_smaller_pieces(make_config, tmp_path, dtype, allowed):
    config = make_config(tmp_path, CHECKPOINTED, f"model.dtype={dtype}")
    task = ray.remote(max_calls=1)(steps_with_little_memory).remote(config, resolve(TINY), tmp_path / "store")
    roomy, repeated, hopeless, sharded = ray.get(task, timeout=300)

    for (wanted, whole, _), (numbers, pieces, notices) in zip(roomy, repeated, strict=True):
        assert numbers == pytest.approx(wanted, rel=allowed)
        assert whole == 1 < pieces
        assert notices == repeated[0][2] > 0  # The second step begins with the smaller pieces.
    assert isinstance(hopeless, RaftError)
    assert 0 < sharded.room < 1e6


def steps_with_and_without_graphs(config, folder, store):
    """Returns the gradient norms of two eager steps and of two replayed ones, and how often the stand-in graph ran."""

    from actors.distill import step_runner
    from actors.distill.ranks import Ranks
    from actors.distill.student_engine import make_engine
    from raft_ray.distill.pass_sizes import measure_costs

    os.environ |= {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1"}
    torch.distributed.init_process_group("gloo", init_method=f"file://{store}", rank=0, world_size=1)
    scored, norms, replays = list(zip(*rows_and_samples(6), strict=True)), [], []
    step_runner.gpu_room = lambda *_: 1e10
    torch.cuda.make_graphed_callables = lambda work, *_, **__: lambda *inputs: replays.append(1) or work(*inputs)
    for may_replay in (False, True):
        step_runner.StepRunner._may_replay = lambda _, may_replay=may_replay: may_replay
        config.learner.gradient_checkpointing = True
        engine, balancer = make_engine(config.plan, folder), EmaBalancer()
        config.learner.gradient_checkpointing, engine.module.costs = None, measure_costs(engine.module.model)
        options = {"share_prompt": True, "ranks": Ranks(1, engine.device), "notify": print}
        runner = step_runner.StepRunner(engine, config.plan, folder, **options)
        with gpu_layout():
            for _ in range(2):
                runner.step(scored, balancer)
                norms.append(float(engine.get_global_grad_norm()))
    return norms[:2], norms[2:], len(replays)


@pytest.mark.parametrize("keys", [("learner.zero_stage=0", "learner.lora.rank=4"), ("learner.zero_stage=2",)])
def test_a_replayed_step_gives_deepspeed_the_gradient_of_the_eager_one(make_config, tmp_path, keys):
    task = ray.remote(max_calls=1)(steps_with_and_without_graphs)
    config = make_config(tmp_path, *keys)
    eager, replayed, replays = ray.get(task.remote(config, resolve(TINY), tmp_path / "store"), timeout=300)

    assert replayed == pytest.approx(eager, rel=1e-3)
    assert replays == 3  # The comparison, and the two steps.


def zero_settings(config, misspelt, folder, store):
    from actors.distill.student_engine import make_engine

    os.environ |= {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1"}
    torch.distributed.init_process_group("gloo", init_method=f"file://{store}", rank=0, world_size=1)
    with pytest.raises(RaftError, match=r"^learner\.deepspeed: .*reduce_bucket"):
        make_engine(misspelt.plan, folder)
    engine = make_engine(config.plan, folder)
    return engine.zero_optimization_stage(), engine.zero_reduce_bucket_size()


def test_options_reach_deepspeed_beside_the_runs_own_and_a_wrong_one_is_named(make_config, tmp_path):
    from actors.runtime.cluster import actor_options

    configs = [
        make_config(tmp_path, "learner.zero_stage=2", f"learner.deepspeed.zero_optimization.{name}=4096")
        for name in ("reduce_bucket_size", "reduce_bucket")
    ]
    run = ray.remote(max_calls=1)(zero_settings).options(**actor_options(num_cpus=0, num_gpus=0, threads=1))

    assert ray.get(run.remote(*configs, resolve(TINY), tmp_path / "store"), timeout=300) == (2, 4096)
