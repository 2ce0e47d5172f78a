"""The memory plan against what processes take: a learner rank and a teacher on the CPU, each alone in a process.

    python benchmarks/plan.py [--model MODEL] [--dtype bfloat16] [--zero 1] [--rank 0] \
        [--tokens 2048] [--length 512] [--checkpointing]

A child process does its role's work with the tiny model on few tokens, which brings in all libraries. Then it loads its
own model and takes three steps or scores three batches: by how much its resident memory gets higher is printed beside
the plan's number, and written to `benchmark-plan.json`.
"""

import argparse
import gc
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
from rich.console import Console
from rich.table import Table

from raft_ray import models
from raft_ray.config import DEFAULT_MODEL, Config, settings
from raft_ray.planning.memory import Need, make_plan
from raft_ray.system.machine import this_machine

MIB = 2**20
# Blocks of memory that are freed go back to the system at once, in every thread.
ENVIRONMENT = {
    "DS_ACCELERATOR": "cpu",
    "RANK": "0",
    "LOCAL_RANK": "0",
    "WORLD_SIZE": "1",
    "MASTER_ADDR": "127.0.0.1",
    "MALLOC_MMAP_THRESHOLD_": "65536",
    "MALLOC_TRIM_THRESHOLD_": "65536",
    "MALLOC_ARENA_MAX": "1",
}


def resident(what: str) -> int:
    """Bytes of this process: `VmRSS` now, `VmHWM` the highest since `forget`."""
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith(f"{what}:"))


def forget() -> None:
    """The highest resident memory is that of now."""
    Path("/proc/self/clear_refs").write_text("5")


def learner(config: Config, folder: str, tokens: int) -> Iterator[None]:
    """Makes rows, half answer and half response beside a prompt of eight, which are in Ray's store in a run; then an
    engine; then takes three steps."""
    from samples import make_samples

    from actors.distill.student_engine import make_engine
    from raft_ray.distill.balancers import EmaBalancer
    from raft_ray.distill.step import train_step
    from raft_ray.distill.student import make_micro_batches

    length = min(config.model.context or tokens, tokens)
    count, half, vocabulary = max(1, tokens // length), (length - 8) // 2, models.vocabulary_size(folder, config.model)
    rows, samples = make_samples(
        count, prompt=8, answer=half, response=half, vocabulary=vocabulary, kept=config.distill.top_k
    )
    yield
    engine = make_engine(config.plan, folder)
    yield
    for _ in range(3):
        batches = make_micro_batches(rows, samples, total=len(rows), tokens=tokens, share_prompt=True)
        train_step(engine, batches, balancer=EmaBalancer(), ranks=1, keep_graph=False, reduce=list)


def teacher(config: Config, folder: str, tokens: int) -> Iterator[None]:
    """Makes prompts and responses; then loads a model; then scores three batches."""
    from raft_ray.distill.teacher import score

    length = min(config.model.context or tokens, tokens)
    random, vocabulary = np.random.default_rng(0), models.vocabulary_size(folder, config.model)
    count = max(1, tokens // length)
    prompts = [random.integers(3, vocabulary, 1).tolist() for _ in range(count)]
    responses = [random.integers(3, vocabulary, length - 1).astype(np.int32) for _ in range(count)]
    yield
    model = models.load_model(folder, config.model).eval().requires_grad_(False)
    yield
    for _ in range(3):
        score(model, prompts, responses, top_k=config.distill.top_k, tokens=tokens)


def child(role: str, overrides: list[str]) -> None:
    """Print what a role's process takes beyond one that has done the same with the tiny model and few tokens."""
    work = {"learner": learner, "teacher": teacher}[role]
    small = settings.load("raft", [*overrides, "model.path=random:tiny"])
    for _ in work(small, models.resolve("random:tiny"), 64):
        pass
    config = settings.load("raft", overrides)
    tokens = config.learner.planned_tokens if role == "learner" else config.teacher.planned_tokens
    stages = work(config, models.resolve(config.model.path), tokens)
    next(stages)
    gc.collect()
    before = resident("VmRSS")
    next(stages)
    gc.collect()
    forget()
    next(stages, None)
    print(json.dumps({"resident": resident("VmHWM") - before}))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--model", default=DEFAULT_MODEL)
    parser.add_argument("--dtype", default="bfloat16")
    for name, default in (("zero", 1), ("rank", 0), ("tokens", 2048), ("length", 512)):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--checkpointing", action="store_true")
    parser.add_argument("--out", type=Path, default=Path())
    parser.add_argument("--role", choices=["learner", "teacher"])
    arguments = parser.parse_args()
    overrides = [
        "data.train=domain:chemistry",
        f"model.path={arguments.model}",
        f"model.dtype={arguments.dtype}",
        f"model.context={arguments.length}",
        "learner.global_batch_size=1000",
        f"learner.zero_stage={arguments.zero}",
        f"learner.lora.rank={arguments.rank}",
        f"learner.max_tokens_per_microbatch={arguments.tokens}",
        f"learner.gradient_checkpointing={str(arguments.checkpointing).lower()}",
        f"teacher.tokens={arguments.tokens}",
    ]
    if arguments.role:
        return child(arguments.role, overrides)
    config = settings.load("raft", overrides)
    folder = models.resolve(arguments.model)
    plan = make_plan(config, folder, folder, this_machine())
    needs: dict[str, Need] = {need.role: need for device in plan.devices for need in device.needs}
    table = Table("role", "planned, MiB", "measured, MiB", "measured / planned")
    found = {}
    for role, need in (("learner", needs["learner rank"]), ("teacher", needs["teacher"])):
        command = [sys.executable, __file__, *sys.argv[1:], "--role", role]
        environment = os.environ | ENVIRONMENT | {"MASTER_PORT": str(29000 + os.getpid() % 1000)}
        done = subprocess.run(command, capture_output=True, text=True, env=environment)
        if done.returncode:
            sys.exit(done.stderr)
        measured = json.loads(done.stdout.strip().splitlines()[-1])["resident"]
        planned = need.total - need.process
        found[role] = {"planned": planned, "measured": measured}
        table.add_row(role, f"{planned / MIB:.1f}", f"{measured / MIB:.1f}", f"{measured / planned:.3f}")
    Console(width=100).print(table)
    (arguments.out / "benchmark-plan.json").write_text(json.dumps(found, indent=1))


if __name__ == "__main__":
    main()
