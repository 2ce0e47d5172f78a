"""The checks of `raft-ray doctor --gpu`: each feature that depends on the devices, tried on the tiny model.

Most checks are real trainings of a few steps. A training verifies every weight version by its checksum, and compares
the engine's log-probabilities with the learner's. The last check is a whole run in the layout that the preset `auto`
chooses. Without a GPU, the checks that need none run on the CPU.
"""

import math
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from pathlib import Path

import torch

from actors.run import run, train
from actors.runtime.cluster import cluster, role_options
from actors.runtime.remote import run_task
from actors.runtime.terminal import console
from raft_ray.config import Config, Dtype, settings
from raft_ray.config.scope import Scope
from raft_ray.data.general import general_prompts
from raft_ray.distill.device_losses import compare_losses, wrong_losses
from raft_ray.errors import RaftError, first_line
from raft_ray.models.tree_attention import branches_agree
from raft_ray.report.inputs import read_evaluation, read_metrics
from raft_ray.storage.json_files import read_lines, write_lines
from raft_ray.system.machine import gpus_lack_bfloat16

STEPS = 4
RESUME_TOLERANCE = 0.01
"""The relative difference of a resumed run's cross-entropy. A GPU does not repeat its sums bit for bit."""

_TRAINING = (
    "data.test=null",
    "refine.enabled=false",
    "distill.target=gold",
    "run.baselines=[]",
    "run.local_cpus=8",
    "eval.enabled=false",
    "rollout.kv_cache_gib=0.125",
    "learner.zero_stage=2",
    f"learner.max_steps={STEPS}",
    "sync.timeout=120",
    *(f"{role}.{key}" for role in ("rollout", "teacher", "learner") for key in ("max_restarts=0", "threads=1")),
)
_ON_ONE_GPU = (
    "model.dtype=auto",
    "rollout.num_gpus=0.25",
    "teacher.num_gpus=0.15",
    "learner.num_gpus=0.6",
    "rollout.gpu_memory_utilization=0.2",
)
_HOT_ADAPTER = ("learner.lora.rank=8", "learner.lr=0.01", "sync.adapter=hot")
_WHOLE_RUN = (
    "model.path=random:tiny",
    # The learner can be the teacher only while it trains an adapter.
    "teacher.place=learner",
    "learner.lora.rank=16",
    # Stage 1 runs only if the training needs its answers.
    "distill.target=fused",
    # The remaining keys keep the run short, and let it download nothing.
    f"learner.max_steps={STEPS}",
    "distill.rewordings=0",
    "distill.neighbours.rows=0",
    "distill.rehearsal.count=16",
    "refine.attempts=1",
    "refine.entailment_model=null",
    "eval.entailment_model=null",
    "eval.ifeval_rows=0",
    "eval.facts_rows=0",
    "eval.general_rows=4",
    *(f"{section}.max_new_tokens=8" for section in ("refine", "rollout", "distill.rehearsal")),
    *(f"eval.{measure}_max_new_tokens=8" for measure in ("domain", "general")),
    "sync.timeout=120",
    "rollout.max_restarts=0",
    "learner.max_restarts=0",
)
_HEAD_SIZES = (32, 64, 128)
"""The attention head sizes of the tiny model and of common models. Each size has a kernel of its own."""


class CheckStatus(StrEnum):
    """Whether a hardware self-test of `raft-ray doctor --gpu` passed, failed, or cannot run on this machine."""

    passed = "pass"
    failed = "fail"
    impossible = "not possible here"


def _trains(config: Config) -> list[float]:
    """Trains, and returns each step's cross-entropy."""
    return [line["sft_loss"] for line in read_metrics(train(config).parent / "metrics.jsonl")]


def _resumes(config: Config) -> None:
    whole = _trains(config)
    folder = Path(config.run.dir)
    shutil.rmtree(folder / "model")
    shutil.rmtree(max((folder / "checkpoints").glob("checkpoint_0*")))
    config.run.resume = True
    for step, (before, after) in enumerate(zip(whole, _trains(config), strict=True)):
        if not math.isclose(before, after, rel_tol=RESUME_TOLERANCE):
            raise RaftError(f"step {step} has a cross-entropy of {after:.4g} after the resume, and had {before:.4g}")


def _losses_agree(config: Config) -> None:
    work = partial(compare_losses, torch.device("cuda"), vocabulary=32_000)
    differences = run_task(work, role_options(config.plan, "learner"), 600, "the losses", retries=0, own_process=True)
    if wrong := wrong_losses(differences):
        raise RaftError(f"the GPU differs from the CPU in {', '.join(wrong)}")


def _try_attention(device: torch.device) -> list[int]:
    """Returns the head sizes for which the variable-length attention kernel is missing or wrong on `device`."""
    return [
        size for size in _HEAD_SIZES if not branches_agree(((4, size), (2, size), (2, size)), torch.bfloat16, device)
    ]


def _attention_agrees(config: Config) -> None:
    """Tries the attention kernel by itself, since a training would fall back to padded batches and succeed."""
    work = partial(_try_attention, torch.device("cuda"))
    if sizes := run_task(work, role_options(config.plan, "learner"), 600, "the attention", retries=0, own_process=True):
        raise RaftError(
            f"the kernel is missing or differs from the CPU for heads of size {', '.join(map(str, sizes))}, so "
            "trainings fall back to padded batches, which are slower"
        )


def _runs_whole(config: Config) -> None:
    """Refines, trains and evaluates. Raises `RaftError` for the faults that an ordinary run would survive, too."""
    folder = run(config).parent
    for _, event in read_lines(folder / "events.jsonl"):
        if event["what"] == "changed":  # The weight sync has fallen back.
            raise RaftError(event["text"])
    for name, scores in read_evaluation(folder / "eval.json")["methods"].items():
        if "failed" in scores:
            raise RaftError(f"{name} could not be evaluated: {scores['failed']}")


@dataclass(frozen=True)
class DeviceCheck:
    """One self-test of `raft-ray doctor --gpu`, which tries a feature such as NCCL weight sync on a tiny model."""

    name: str
    gpus: int
    """The fewest GPUs that it needs."""
    keys: tuple[str, ...]
    avoid: str
    """The setting that avoids the feature if its check fails."""
    work: Callable[[Config], object] = _trains
    uses_auto: bool = False
    """The preset `auto` places the roles, and the run starts a Ray of its own, as a user's run does."""

    def config(self, gpus: int, folder: Path) -> Config:
        """Returns the config of this self-test's short training on `gpus` GPUs, with a run folder in `folder`."""
        files = f"data.train={folder / 'rows.jsonl'}", f"run.dir={folder / self.name.replace(' ', '-')}"
        if self.uses_auto:
            preset = str(settings.configs_dir() / "auto.yaml")
            return settings.load(preset, [*self.keys, *files, f"data.test={folder / 'test.jsonl'}"])
        preset = str(settings.configs_dir() / "smoke.yaml")
        return settings.load(preset, [*_TRAINING, *(_ON_ONE_GPU if gpus else ()), *self.keys, *files])


CHECKS = (
    DeviceCheck("losses", 1, (), "model.dtype=float32, or learner.num_gpus=0", _losses_agree),
    DeviceCheck("sync by object store", 0, (), "learner.share_prompt=false, or distill.method=sft"),
    DeviceCheck("sync by ipc", 1, ("sync.backend=ipc",), "sync.backend=object_store"),
    DeviceCheck(
        "sync by nccl",
        2,
        ("sync.backend=nccl", "rollout.num_gpus=1", "learner.num_gpus=1", "teacher.num_gpus=0"),
        "sync.backend=object_store",
    ),
    DeviceCheck("sleep mode", 0, ("rollout.sleep_mode=true",), "rollout.sleep_mode=false"),
    DeviceCheck("hot adapter", 0, _HOT_ADAPTER, "sync.adapter=merged"),
    DeviceCheck("hot adapter in sleep mode", 1, (*_HOT_ADAPTER, "rollout.sleep_mode=true"), "sync.adapter=merged"),
    DeviceCheck("two learners", 2, ("learner.num_workers=2",), "learner.num_workers=1"),
    DeviceCheck(
        "teacher on two GPUs",
        2,
        ("teacher.num_gpus=2", "learner.num_gpus=0", "distill.method=opd", "distill.off_policy=true"),
        "teacher.num_gpus=1",
    ),
    DeviceCheck(
        "resume", 0, ("distill.method=sft", "learner.checkpoint_every=2"), "another learner.zero_stage", _resumes
    ),
    DeviceCheck("variable-length attention", 1, (), "learner.share_prompt=false", _attention_agrees),
    DeviceCheck(
        "whole run",
        0,
        _WHOLE_RUN,
        "sync.backend=object_store sync.adapter=merged, or teacher.place=own",
        _runs_whole,
        uses_auto=True,
    ),
)


def run_checks(gpus: int, folder: Path) -> Iterator[tuple[DeviceCheck, CheckStatus, str]]:
    """Runs the hardware self-tests of `raft-ray doctor --gpu`, and yields `(check, status, reason)` for each.

    The reason is empty for a test that passed. A failure does not stop the remaining tests.

    Args:
        gpus: the number of GPUs that the installed vLLM can use.
        folder: an empty folder for the trainings and their logs.
    """
    _write_rows(folder)
    with cluster(CHECKS[0].config(gpus, folder), scope=Scope.TRAIN):
        for check in CHECKS:
            if not check.uses_auto:
                yield check, *_result(check, gpus, folder)
    for check in CHECKS:
        if check.uses_auto:
            yield check, *_result(check, gpus, folder)


def _write_rows(folder: Path) -> None:
    """Writes the training and test rows that all checks read."""
    rows = [{"prompt": text, "answer": text} for text in general_prompts()[:20]]
    write_lines(folder / "rows.jsonl", rows[:16])
    write_lines(folder / "test.jsonl", rows[16:])


def _result(check: DeviceCheck, gpus: int, folder: Path) -> tuple[CheckStatus, str]:
    if gpus < check.gpus:
        return CheckStatus.impossible, "needs a GPU" if check.gpus == 1 else f"needs {check.gpus} GPUs"
    config = check.config(gpus, folder)
    if config.plan.swaps_adapters and gpus and config.model.dtype is Dtype.float32:
        return CheckStatus.impossible, "needs a GPU that computes in bfloat16"
    if check.work is _attention_agrees and gpus_lack_bfloat16():
        return CheckStatus.impossible, "needs a GPU that computes in bfloat16, so trainings use padded batches"
    console.quiet = True
    try:
        check.work(config)
    except Exception as error:  # A defect on this hardware is a result, too.
        return CheckStatus.failed, first_line(error)
    finally:
        console.quiet = False
    return CheckStatus.passed, ""
