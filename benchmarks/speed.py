"""Measures raft-ray and TRL in turn, as whole commands on the same rows and token limits (`make bench`).

    python benchmarks/speed.py [KEY=VALUE ...] [--rounds 1] [--steps 11] [--rows FILE] [--release CHECKOUT]
                               [--out FILE]

The workloads are short questions, and the same under a shared system prompt of 200 words. Seconds per step leave the
first step out, except with staleness, where that step samples for the others. Each figure is the median of the rounds,
and each ratio the median of the rounds' ratios. Memory is the peak of the proportional set size of all processes.
Every measurement is printed at once. With `--out` it is also saved, and the same command continues after the last one.
"""

import argparse
import json
import sys
import tempfile
import timeit
from functools import partial
from itertools import product
from pathlib import Path
from statistics import fmean

import torch
from rich.console import Console
from rich.progress import track
from timed_commands import Figures, Measurements, Rounds, median_ratio, medians_table, phase_seconds, watch

from actors.runtime.cpu_settings import cpu_environment
from raft_ray import models
from raft_ray.config import Config, Dtype, settings
from raft_ray.data import read_table
from raft_ray.distill.student import training_dtype
from raft_ray.models.head import Head
from raft_ray.storage.json_files import write_lines

SYSTEM = " ".join(["Answer each question briefly, and say so if in doubt."] * 20)
WORKLOADS = {"short": [], "system": [{"role": "system", "content": SYSTEM}]}
KEYS = ["refine.enabled=false", "distill.target=gold", "rollout.max_new_tokens=64"]
STALENESS = 3


def product_rate(config: Config) -> float:
    """Returns the floating-point operations per second of a large matrix product in the learner's precision."""
    matrix = torch.randn(2048, 2048, dtype=training_dtype(config))
    return 2 * len(matrix) ** 3 / min(timeit.repeat(lambda: matrix @ matrix, number=1, repeat=5))


def learner_operations(config: Config, steps: list[dict[str, float]]) -> float:
    """Returns the operations per step of the learner's dense products: six per token and weight. The head counts for
    the answers' tokens only, and attention does not count."""
    model = models.empty_model(models.source(config.model), config.model)
    head = Head.of(model).weight.numel()
    body = sum(layer.weight.numel() for layer in model.modules() if isinstance(layer, torch.nn.Linear)) - head
    answers = fmean(step["tokens"] - step["rows"] * step["response_length"] for step in steps)
    return 6 * (body * fmean(step["input_tokens"] for step in steps) + head * answers)


def measure(trainer: str, workload: str, arguments: argparse.Namespace, folder: Path) -> Figures:
    """Trains once in `folder`, and returns the figures by the names of the table's rows."""
    rows, run_dir = folder / "rows.jsonl", folder / "run"
    keys = [*KEYS, *arguments.overrides, f"data.train={rows}", f"run.dir={run_dir}"]
    count = arguments.steps
    if trainer == "stale":  # Whole calls of the engine.
        keys.append(f"sync.max_staleness={STALENESS}")
        count += -count % (STALENESS + 1)
    keys += [f"learner.max_steps={count}", f"learner.epochs={count}"]
    config = settings.load("raft", keys)
    if config.model.dtype is Dtype.float32:  # As the preset `auto` chooses it: a single learner has nothing to shard.
        keys.insert(0, "learner.zero_stage=0")
    chats = (
        [*WORKLOADS[workload], *row.messages, {"role": "assistant", "content": row.answer}]
        for row in read_table(arguments.rows, config.data, split="train").sample(256)
    )
    write_lines(rows, [{"messages": chat} for chat in chats])

    command = [sys.executable, "-m", "raft_ray", "train", "raft", *keys]
    variables: dict[str, str] = {}
    if trainer == "trl":
        settings.save(config, folder / "trl.yaml")
        command = [sys.executable, str(Path(__file__).parent / "peers" / "trl_raft.py"), str(folder / "trl.yaml")]
        variables = cpu_environment(keep_memory=True)
    seen = watch(command, variables, run_dir / "metrics.jsonl", arguments.release if trainer == "release" else None)

    steps = [json.loads(line) for line in (run_dir / "metrics.jsonl").read_text().splitlines()]
    timed = steps if trainer == "stale" else steps[1:]
    figures = phase_seconds(timed) | {
        "generated tokens per step": fmean(step["rows"] * step["response_length"] for step in timed),
        "until the first step begins, s": seen.first_line - steps[0]["seconds"]["total"],
        "outside steps, s": seen.seconds - sum(step["seconds"]["total"] for step in steps),
        "peak memory, GiB": seen.memory / 2**30,
    }
    if "input_tokens" in steps[0]:
        rate = learner_operations(config, timed) / figures["learner, s"]
        figures["learner's share of the product rate"] = rate / product_rate(config)
    return figures


def show(workload: str, rounds: Rounds) -> None:
    """Prints one workload's table."""
    table = medians_table(workload, rounds)
    if "trl" in rounds:
        ratios = (median_ratio("step, s", own, rounds["trl"]) for own in rounds.values())
        table.add_row("step against TRL's", *ratios)
    Console(width=120).print(table)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("overrides", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--steps", type=int, default=11)
    parser.add_argument("--rows", default="domain:chemistry", help="the questions and answers")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    trainers = ["trl", "raft-ray", "stale"]
    parser.add_argument("--trainers", nargs="+", choices=trainers, default=trainers)
    parser.add_argument("--release", type=Path, help="a checkout of raft-ray to measure beside this one")
    parser.add_argument("--out", type=Path, help="a JSON file that keeps the measurements")
    arguments = parser.parse_args()
    if arguments.steps < 2:
        parser.error("--steps must be at least 2, since the first step is not timed")
    trainers = arguments.trainers + ["release"] * bool(arguments.release)
    options = {"overrides": arguments.overrides, "steps": arguments.steps, "rows": Path(arguments.rows).name}
    saved = Measurements(arguments.out, options)
    turns = [
        (index, workload, trainer)
        for index, workload, trainer in product(range(arguments.rounds), arguments.workloads, trainers)
        if workload == "short" or trainer in ("trl", "raft-ray")
    ]
    for index, workload, trainer in track(turns, "measuring", refresh_per_second=1):
        with tempfile.TemporaryDirectory() as folder:
            saved.take(index, workload, trainer, partial(measure, trainer, workload, arguments, Path(folder)))
    for workload, measured in saved.workloads.items():
        show(workload, measured)
    saved.exit_if_incomplete()


if __name__ == "__main__":
    main()
