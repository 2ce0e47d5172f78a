"""Times a separate teacher: its tokens per second by three ways, and a whole step against TRL's distillation trainer.

    python benchmarks/teachers.py ROWS [KEY=VALUE ...] [--parts scoring steps] [--steps 4] [--out FILE]

The teacher scores the same responses in transformers, on a vLLM engine, and behind vLLM's server on loopback. Each way
has a process of its own, and its first call is not timed. The steps train on the prompts of ROWS alone, by the reverse
KL. Their first is not timed either. With `--out` each measurement is saved, and the command continues after the last.
"""

import argparse
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager, nullcontext
from copy import deepcopy
from functools import partial
from multiprocessing import get_context
from pathlib import Path

import httpx2
import numpy as np
from rich.console import Console
from tenacity import Retrying, stop_after_delay, wait_fixed
from timed_commands import Figures, Measurements, median_ratio, medians_table

from actors.distill.teacher_loading import load_teachers
from actors.runtime.cpu_settings import cpu_environment
from raft_ray import models
from raft_ray.config import Config, TeacherEngine, settings
from raft_ray.data import read_table
from raft_ray.distill.encoding import encode
from raft_ray.distill.order import SampleId
from raft_ray.distill.trajectory import SampleInfo, Trajectory
from raft_ray.models.locations import teacher_folders
from raft_ray.serving.vllm_server import SERVER_MODULE
from raft_ray.storage.json_files import write_lines

KEYS = [
    "teacher.path=HuggingFaceTB/SmolLM2-360M-Instruct",
    *("refine.enabled=false", "distill.target=gold", "distill.divergence=reverse", "distill.temperature=1"),
    *("rollout.max_new_tokens=64", "model.context=512", "learner.zero_stage=0"),
]
TOP_KS = (20, 512)
"""The limit of vLLM's server by default, and the paper's K."""
STALENESS = 3
PER_TOKEN = "ms per generated token"


@contextmanager
def served(config: Config, top_k: int = max(TOP_KS), cache_gib: float = 0.5) -> Iterator[str]:
    """Serves the teacher on loopback during the block, and yields its URL."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [
        sys.executable,
        "-m",
        SERVER_MODULE,
        "--model",
        models.weights_folder(str(config.teacher.path), config.model),
    ]
    command += ["--host", "127.0.0.1", "--port", str(port), "--dtype", config.model.dtype, "--enforce-eager"]
    command += ["--max-logprobs", str(top_k), "--max-model-len", str(config.model.context)]
    command += ["--kv-cache-memory-bytes", str(round(cache_gib * 2**30)), "--distributed-executor-backend", "uni"]
    command += ["--max-num-batched-tokens", str(config.model.context), "--max-num-seqs", "64"]
    variables = os.environ | {"VLLM_CPU_OMP_THREADS_BIND": "nobind", "TORCH_COMPILE_DISABLE": "1"}
    variables["VLLM_ENABLE_V1_MULTIPROCESSING"] = "0"  # The worker then needs no process of its own.
    with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            Retrying(stop=stop_after_delay(600), wait=wait_fixed(1))(httpx2.get, f"http://127.0.0.1:{port}/health")
            yield f"http://127.0.0.1:{port}/v1"
        finally:
            server.terminate()


def scoring_rates(config: Config) -> Figures:
    """Returns the tokens of prompts and responses that the teacher reads per second, for each K."""
    folder = models.settled(models.source(config.model))
    rows = read_table(config.data.train, config.data, split="train", prompts_alone=True)
    table, _ = encode(config, folder, rows.rows(0, config.learner.global_batch_size))
    draw, length = np.random.default_rng(0), config.rollout.max_new_tokens
    trajectories = [
        Trajectory(SampleInfo(SampleId(0, row), 0, length, False, ""), draw.integers(100, 500, length, dtype=np.int32))
        for row in table
    ]
    tokens = sum(len(row.teacher_prompt) + length for row in table.values())
    (scorer,) = load_teachers(config.plan, folder, teacher_folders(config.plan, folder), table).scorers.values()
    scorer.score(trajectories[:1], min(TOP_KS))
    figures = {}
    for top_k in TOP_KS:
        begun = time.perf_counter()
        scorer.score(trajectories, top_k)
        figures[f"tokens per second, K = {top_k}"] = tokens / (time.perf_counter() - begun)
    return figures


def measure_scoring(way: str, config: Config) -> Figures:
    """Times one way of scoring in a new process."""
    config = deepcopy(config)
    with served(config) if way == "server" else nullcontext() as url:
        config.teacher.path = url or config.teacher.path
        config.teacher.engine = TeacherEngine.vllm if way == "engine" else TeacherEngine.transformers
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            return process.submit(scoring_rates, config).result()


def measure_steps(trainer: str, keys: list[str], folder: Path) -> Figures:
    """Trains once in `folder`, and returns the time of a step."""
    run_dir = folder / trainer
    keys = [*keys, f"run.dir={run_dir}", f"sync.max_staleness={STALENESS if trainer == 'stale' else 0}"]
    if trainer == "trl":
        settings.save(settings.load("opd", keys), folder / "trl.yaml")
        script = Path(__file__).parent / "peers" / "trl_distillation.py"
        subprocess.run([sys.executable, script, folder / "trl.yaml"], check=True)
        steps = [(step["seconds"], step["tokens"]) for step in json.loads((run_dir / "steps.json").read_text())]
    else:
        subprocess.run([sys.executable, "-m", "raft_ray", "train", "opd", *keys], check=True)
        lines = map(json.loads, (run_dir / "metrics.jsonl").read_text().splitlines())
        steps = [(line["seconds"]["total"], line["rows"] * line["response_length"]) for line in lines]
    # With staleness, the first step samples for the others.
    seconds, tokens = np.mean(steps if trainer == "stale" else steps[1:], axis=0)
    return {"step, s": seconds, "generated tokens per step": tokens, PER_TOKEN: 1000 * seconds / tokens}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", metavar="ROWS")
    parser.add_argument("overrides", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--parts", nargs="+", choices=["scoring", "steps"], default=["scoring", "steps"])
    parser.add_argument("--steps", type=int, default=STALENESS + 1)
    parser.add_argument("--out", type=Path, help="a JSON file that keeps the measurements")
    arguments = parser.parse_args()
    options = {"overrides": arguments.overrides, "steps": arguments.steps, "rows": Path(arguments.rows).name}
    saved = Measurements(arguments.out, options)
    os.environ |= cpu_environment(keep_memory=True)
    with tempfile.TemporaryDirectory() as folder:
        prompts = Path(folder, "prompts.jsonl")
        keys = [*KEYS, *arguments.overrides, f"data.train={prompts}", f"learner.max_steps={arguments.steps}"]
        config = settings.load("opd", keys)
        rows = read_table(arguments.rows, config.data, split="train", prompts_alone=True)
        write_lines(prompts, [{"prompt": row.prompt} for row in rows.sample(256)])
        for way in ("transformers", "engine", "server") if "scoring" in arguments.parts else ():
            saved.take(0, "scoring", way, partial(measure_scoring, way, config))
        for trainer in ("trl", "raft-ray", "stale") if "steps" in arguments.parts else ():
            saved.take(0, "steps", trainer, partial(measure_steps, trainer, keys, Path(folder)))
    for part, rounds in saved.workloads.items():
        table = medians_table(part, rounds)
        if "trl" in rounds:
            table.add_row("against TRL's", *(median_ratio(PER_TOKEN, own, rounds["trl"]) for own in rounds.values()))
        Console(width=120).print(table)
    saved.exit_if_incomplete()


if __name__ == "__main__":
    main()
