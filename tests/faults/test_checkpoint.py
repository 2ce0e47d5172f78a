"""Checkpoints in Ray Train's hands: on another number of ranks, after a death in the middle of one, elsewhere."""

import json
import os
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch
from run_files import lines, run, without_times

from actors.distill.storage import Storage
from actors.runtime.cluster import actor_options
from raft_ray.config import Config
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.distill.order import RowOrder
from raft_ray.distill.step import train_step
from raft_ray.distill.student import make_micro_batches
from raft_ray.errors import RaftError
from raft_ray.models import TINY, resolve
from raft_ray.models.prompts import EncodedRow

pytestmark = [pytest.mark.usefixtures("ray_cluster"), pytest.mark.timeout(1200)]
MakeConfig = Callable[..., Config]
KEY = bytes(32)
ORDER = RowOrder(rows=4, batch=4, epochs=9, seed=7)
SFT = ("distill.method=sft", "learner.checkpoint_every=1")


@pytest.fixture(scope="module", autouse=True)
def workers_get_this_module_by_value() -> Iterator[None]:
    """They cannot import it."""
    from ray import cloudpickle

    cloudpickle.register_pickle_by_value(sys.modules[__name__])
    yield
    cloudpickle.unregister_pickle_by_value(sys.modules[__name__])


def fit(train: Callable[..., None], arguments: dict[str, Any], ranks: int, storage: Storage, **options: Any) -> None:
    """`train` on a group of workers as the learners are, with restarts and `learner.keep=2`."""
    import ray.train
    from ray.train import CheckpointConfig, FailureConfig, ScalingConfig
    from ray.train.torch import TorchConfig, TorchTrainer

    environment = actor_options(num_cpus=1, num_gpus=0, threads=1, keep_memory=True)["runtime_env"]
    trainer = TorchTrainer(
        train,
        train_loop_config={**arguments, "storage": storage, "start": storage.recover(keep=2, key=KEY)},
        torch_config=TorchConfig(backend="gloo"),
        scaling_config=ScalingConfig(num_workers=ranks, resources_per_worker={"CPU": 1}),
        run_config=ray.train.RunConfig(
            name=storage.name,
            storage_path=storage.path,
            failure_config=FailureConfig(max_failures=1),
            checkpoint_config=CheckpointConfig(num_to_keep=2),
            worker_runtime_env=environment,
            **options,
        ),
    )
    try:
        trainer.fit()
    finally:  # Ray Train's handler would keep its controller alive, and take the Ctrl-C of later tests.
        signal.signal(signal.SIGINT, signal.default_int_handler)


def rows() -> list[EncodedRow]:
    generator = np.random.default_rng(0)
    return [
        EncodedRow(i, generator.integers(3, 400, 5 + i).tolist(), generator.integers(3, 400, 4).tolist(), [5])
        for i in range(4)
    ]


def full_state(engine: Any, stage: int) -> dict[str, torch.Tensor]:
    """The optimizer's weights and moments, gathered from all ranks."""
    from deepspeed.utils import safe_get_full_fp32_param, safe_get_full_optimizer_state

    if stage < 3:
        # DeepSpeed itself does this at the first step after a restore.
        engine.optimizer._lazy_init_hp_params_optimizer_state()
    found = {}
    for name, parameter in engine.module.named_parameters():
        if not parameter.requires_grad:
            continue
        found[f"{name}.weight"] = safe_get_full_fp32_param(parameter).detach().clone().view(-1)
        for key in ("exp_avg", "exp_avg_sq"):
            found[f"{name}.{key}"] = safe_get_full_optimizer_state(parameter, key).detach().clone().view(-1)
    return found


def summed(values: list[float]) -> list[float]:
    total = torch.tensor(values, dtype=torch.float64)
    torch.distributed.all_reduce(total)
    return [float(value) for value in total]


def life(arguments: dict[str, Any]) -> None:
    """What a worker does: go on from the last checkpoint to a step, checkpoint each, and write down what it saw."""
    import ray.train

    from actors.distill.checkpoint import Checkpoints
    from actors.distill.student_engine import make_engine

    config, out, stop = arguments["config"], Path(arguments["out"]), arguments["stop"]
    rank, ranks = ray.train.get_context().get_world_rank(), ray.train.get_context().get_world_size()
    run = {"order": ORDER, "trained": SimpleNamespace(rows="digest of the rows"), "settings": {}, "checkpoint_bytes": 0}
    task: Any = SimpleNamespace(plan=config.plan, storage=arguments["storage"], start=arguments["start"], **run)
    checkpoints = Checkpoints(task, KEY)
    engine = make_engine(config.plan, arguments["folder"], universal=checkpoints.universal)
    restored = checkpoints.restore(engine)
    seen: dict[str, Any] = {
        "loaded": None if restored is None else full_state(engine, config.learner.zero_stage),
        "random": None,
    }
    if restored is None:
        torch.manual_seed(100 + rank)
    else:
        seen |= {"step": restored.step, "balancer": restored.balancer, "order": restored.order}
        seen["random"] = torch.rand(1)
    seen["settings"] = {(engine.optimizer.clip_grad, each["weight_decay"]) for each in engine.optimizer.param_groups}
    seen["folders"] = sorted(path.name for path in Path(str(arguments["storage"])).glob("checkpoint_0*"))
    for step in range(restored.step if restored else 0, stop):
        train_step(
            engine,
            make_micro_batches(rows()[rank::ranks], None, total=4, tokens=200, share_prompt=True),
            balancer=EmaBalancer(),
            ranks=ranks,
            keep_graph=True,
            reduce=summed,
        )
        if die := arguments.get("die"):
            die(engine, step, rank, out / "died")
        balancer = {"steps": step + 1, "sft": 1 / 3, "kl": 0.1}
        checkpoints.save(engine, step + 1, balancer)
    seen["saved"] = full_state(engine, config.learner.zero_stage)
    torch.save(seen, out / f"{stop}-{rank}.pt")


def assert_equal(found: dict[str, torch.Tensor], want: dict[str, torch.Tensor]) -> None:
    assert found.keys() == want.keys()
    for name, tensor in want.items():
        assert torch.equal(found[name], tensor), name


@pytest.mark.parametrize(
    ("stage", "dtype", "lora", "downloads"),
    [(2, "float32", 0, True), (3, "bfloat16", 0, False), (1, "bfloat16", 4, False), (3, "float32", 4, False)],
)
def test_another_number_of_ranks_takes_up_the_whole_state_bit_for_bit(
    tmp_path: Path, make_config: MakeConfig, stage: int, dtype: str, lora: int, downloads: bool
) -> None:
    """Two ranks, one, two again: fp32 weights and both moments of all that is trained, with the settings of now."""
    options: dict[str, Any] = {}
    if downloads:
        # To Ray Train this file system is a remote one.
        from fsspec.implementations.local import LocalFileSystem
        from pyarrow.fs import FSSpecHandler, PyFileSystem

        options["storage_filesystem"] = PyFileSystem(FSSpecHandler(LocalFileSystem()))
    storage = Storage(str(tmp_path), "checkpoints")
    keys = (f"learner.zero_stage={stage}", f"model.dtype={dtype}", f"learner.lora.rank={lora}")
    common = {"folder": resolve(TINY), "out": str(tmp_path)}
    for ranks, stop in ((2, 1), (1, 2), (2, 3)):
        config = make_config(tmp_path / "run", *keys, f"learner.grad_clip={stop}", f"learner.weight_decay=0.{stop}")
        fit(life, {**common, "config": config, "stop": stop}, ranks, storage, **options)

    first, second, third = (torch.load(tmp_path / f"{stop}-0.pt", weights_only=False) for stop in (1, 2, 3))
    assert_equal(second["loaded"], first["saved"])
    assert_equal(third["loaded"], second["saved"])
    assert (second["step"], third["step"]) == (1, 2)
    assert (second["settings"], third["settings"]) == ({(2, 0.2)}, {(3, 0.3)})
    assert third["balancer"] == {"steps": 2, "sft": 1 / 3, "kl": 0.1}
    assert third["order"] == {"rows": 4, "batch": 4, "seed": 7, "position": 8}


def dies_in_deepspeed(engine: Any, step: int, rank: int, mark: Path) -> None:
    """Rank 1 writes a piece of step 2's checkpoint and is killed, once."""
    if step != 1 or rank != 1 or mark.exists():
        return

    def cut_off(folder: str, tag: str, **_: Any) -> None:
        (Path(folder) / tag).mkdir()
        (Path(folder) / tag / "zero_pp_rank_1_mp_rank_00_optim_states.pt").write_bytes(b"half")
        mark.write_text(folder)
        os.kill(os.getpid(), signal.SIGKILL)

    engine.save_checkpoint = cut_off


def dies_in_the_upload(engine: Any, step: int, rank: int, mark: Path) -> None:
    """Rank 1 uploads a piece of step 2's checkpoint and is killed, once."""
    if step != 1 or rank != 1 or mark.exists():
        return
    from actors.distill.checkpoint_uploads import CheckpointUploads

    def cut_off(uploads: Any, checkpoint: Any, name: str) -> None:
        target = uploads._mounted / name / "state"
        target.mkdir(parents=True, exist_ok=True)
        (target / "zero_pp_rank_1_mp_rank_00_optim_states.pt").write_bytes(b"half")
        mark.write_text(checkpoint.path)
        os.kill(os.getpid(), signal.SIGKILL)

    CheckpointUploads._move = cut_off


def test_a_rank_killed_in_the_middle_of_a_checkpoint_goes_on_from_the_one_before(
    tmp_path: Path, make_config: MakeConfig
) -> None:
    config = make_config(tmp_path / "run", "learner.zero_stage=2")
    seen: dict[Any, list[dict[str, Any]]] = {}
    for die in (None, dies_in_deepspeed, dies_in_the_upload):
        out = tmp_path / getattr(die, "__name__", "lives")
        out.mkdir()
        storage = Storage(str(out), "checkpoints")
        common = {"config": config, "folder": resolve(TINY), "out": str(out), "stop": 3}
        fit(life, {**common, "die": die}, 2, storage)
        seen[die] = [torch.load(out / f"3-{rank}.pt", weights_only=False) for rank in (0, 1)]
        newest = storage.recover(keep=2, key=KEY)
        assert newest is not None
        assert storage.state(newest, KEY)["step"] == 3
        assert len(list((out / "checkpoints").glob("checkpoint_0*"))) == 2
        if die:
            # The folder in which the killed rank wrote its part is gone, too.
            assert not Path((out / "died").read_text()).exists()

    whole = seen.pop(None)
    for restarted in seen.values():
        for rank, found in enumerate(restarted):
            assert found["step"] == 1
            assert len(found["folders"]) == 1
            assert_equal(found["saved"], whole[rank]["saved"])
            # Nothing was drawn between the seed and the checkpoint.
            assert found["random"] == torch.rand(1, generator=torch.manual_seed(100 + rank))


def metrics(folder: Path) -> list[dict[str, Any]]:
    return without_times(lines(folder / "metrics.jsonl"))


@pytest.fixture(scope="module")
def whole(ray_cluster: None, tmp_path_factory: pytest.TempPathFactory, make_config: MakeConfig) -> Path:
    """Three steps on `train.jsonl` beside the run folder, with checkpoints in `else where` beside it."""
    folder = tmp_path_factory.mktemp("sft")
    data = folder / "train.jsonl"
    data.write_text("".join(json.dumps({"prompt": f"What is {n}?", "answer": f"It is {n}."}) + "\n" for n in range(12)))
    keys = (*SFT, f"data.train={data}", f"run.storage=file://{folder}/else%20where")
    return run(make_config(folder / "whole", *keys, "learner.max_steps=3"))


def test_a_run_resumes_from_a_storage_elsewhere(whole: Path, tmp_path: Path, make_config: MakeConfig) -> None:
    sft = (*SFT, f"data.train={whole.parent}/train.jsonl", f"run.storage=file://{whole.parent}/else%20where")
    parts = run(make_config(tmp_path / "parts", *sft, "learner.max_steps=2"))
    # What a driver leaves that is killed while it registers: a list cut off, and an upload that nothing lists.
    place = json.loads((parts / "storage.json").read_text())
    folder = Path(place["path"], place["name"])
    assert folder.parent == whole.parent / "else where"
    assert not (parts / "checkpoints").exists()
    snapshot = folder / "checkpoint_manager_snapshot.json"
    snapshot.write_text(snapshot.read_text()[:40])
    (folder / "checkpoint_00009999_00000000" / "state").mkdir(parents=True)

    run(make_config(tmp_path / "parts", *sft, "learner.max_steps=3", "run.resume=true"))

    assert metrics(parts) == metrics(whole)
    assert len([path for path in folder.iterdir() if path.is_dir()]) == 2
    weights = [(run_dir / "model" / "model.safetensors").read_bytes() for run_dir in (whole, parts)]
    assert weights[0] == weights[1]


def test_a_run_goes_on_with_fewer_learners_but_not_at_another_zero_stage_and_on_its_stored_rows(
    whole: Path, tmp_path: Path, make_config: MakeConfig
) -> None:
    data = tmp_path / "train.jsonl"
    data.write_text((whole.parent / "train.jsonl").read_text())
    sft = (*SFT, f"data.train={data}")
    more = (*sft, "learner.max_steps=3", "run.resume=true")
    for stage in (0, 2):
        two = ("learner.max_steps=2", "learner.num_workers=2", f"learner.zero_stage={stage}")
        folder = run(make_config(tmp_path / f"{stage}", *sft, *two))
        with pytest.raises(RaftError, match=rf"by 2 ranks at ZeRO stage {stage}.*with learner\.zero_stage={stage}"):
            run(make_config(folder, *more, "learner.zero_stage=3"))
        before = data.read_text()
        data.write_text(before.replace("It is 7", "It is 8"))

        run(make_config(folder, *more, f"learner.zero_stage={stage}"))
        data.write_text(before)

        for found, want in zip(metrics(folder), metrics(whole), strict=True):
            assert found["sft_loss"] == pytest.approx(want["sft_loss"], rel=1e-4)
