"""Measures how much of the gap to a served teacher a student closes, by distillation and by SFT on its answers.

    python benchmarks/teacher_gap.py TRAIN TEST [KEY=VALUE ...] [--runs FOLDER] [--out FILE]

The preset `auto` distils the teacher on the prompts of TRAIN, without their answers, by the forward and by the reverse
KL. For SFT, the teacher answers prompts for as long as the forward run has sampled and scored, and the same
adapter trains on those answers once. All models are then asked TEST. The keys apply to all three trainings.
With `--out` each result is saved, and the command continues after the last.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import httpx2
from rich.console import Console
from rich.progress import track
from teachers import served
from timed_commands import Figures, Measurements, medians_table

from actors.runtime.cpu_settings import cpu_environment
from raft_ray import api
from raft_ray.config import Config, settings
from raft_ray.data import read_table
from raft_ray.maths.stats import paired
from raft_ray.storage.json_files import write_lines

STUDENT = "HuggingFaceTB/SmolLM2-360M-Instruct"
TEACHER = "HuggingFaceTB/SmolLM2-1.7B-Instruct"
EVALUATION = [
    *("model.dtype=float32", "model.context=1024", "eval.domain_max_new_tokens=256", "eval.batch=312"),
    *("eval.ifeval_rows=0", "eval.facts_rows=0", "eval.general_rows=1", "eval.general_max_new_tokens=8"),
    "rollout.timeout=3600",
]
"""Only the accuracy is measured, in one call for all questions."""
SHARED_KEYS = ("lr", "global_batch_size", "schedule", "warmup_steps", "beta2", "zero_stage")
"""SFT takes these keys of the section `learner` from the distillation."""
SERVER_TOP_K = 64
SERVER_CACHE_GIB = 4
CONCURRENT_REQUESTS = 48
"""About as many answers fit into the server's cache."""


def command(*arguments: str, run_dir: Path) -> None:
    """Runs a command of raft-ray, or continues it if `run_dir` has a part of its work."""
    subprocess.run([sys.executable, "-m", "raft_ray", *arguments, "--run-dir", run_dir, "--resume"], check=True)


def steps_of(run_dir: Path) -> list[dict[str, Any]]:
    """Returns the lines of a run's `metrics.jsonl`."""
    return [json.loads(line) for line in (run_dir / "metrics.jsonl").read_text().splitlines()]


def trained_figures(run_dir: Path, writing_minutes: float = 0.0) -> Figures:
    """Returns a run's results beside its base. Its time includes the writing of its rows."""
    evaluation, steps = api.RunResult(run_dir).evaluation, steps_of(run_dir)
    base, own = (evaluation["methods"][name]["domain"]["correct"] for name in ("base", evaluation["main"]))
    change = paired([own], [base])
    return {
        "questions": len(own),
        "right": sum(own),
        "right before": sum(base),
        "gained": change.only_a,
        "lost": change.only_b,
        "p": change.p,
        "prompts": sum(step["rows"] for step in steps),
        "minutes": writing_minutes + sum(step["seconds"]["total"] for step in steps) / 60,
    }


def measure_teacher(config: Config, runs: Path) -> Figures:
    """Asks the teacher the test questions."""
    keys = [*EVALUATION, f"data.test={config.data.test}", f"rollout.kv_cache_gib={2 * SERVER_CACHE_GIB}"]
    command("eval", str(config.teacher.path), *keys, run_dir=runs / "teacher")
    correct = api.RunResult(runs / "teacher").evaluation["methods"]["model"]["domain"]["correct"]
    return {"questions": len(correct), "right": sum(correct)}


def measure_distillation(divergence: str, config: Config, keys: list[str], runs: Path) -> Figures:
    """Distils the served teacher by one divergence, and evaluates the student."""
    with served(config, SERVER_TOP_K) as url:
        own = [f"data.train={runs / 'prompts.jsonl'}", f"teacher.path={url}", f"distill.divergence={divergence}"]
        command("run", "auto", *keys, *own, run_dir=runs / divergence)
    return trained_figures(runs / divergence)


def write_answers(config: Config, prompts: list[str], runs: Path) -> Figures:
    """Has the served teacher answer the first `prompts` greedily, for as long as the forward KL's learner waited."""
    seconds = sum(step["seconds"]["wait"] for step in steps_of(runs / "forward"))
    with served(config, SERVER_TOP_K, SERVER_CACHE_GIB) as url, ThreadPoolExecutor(CONCURRENT_REQUESTS) as pool:

        def answer(prompt: str) -> dict[str, Any]:
            body = {"messages": [{"role": "user", "content": prompt}], "temperature": 0}
            body["max_tokens"] = config.eval.domain_max_new_tokens
            response = httpx2.post(f"{url}/chat/completions", json=body, timeout=config.rollout.timeout)
            return dict(response.raise_for_status().json()["choices"][0])

        begun = time.perf_counter()
        choices = list(pool.map(answer, prompts[:CONCURRENT_REQUESTS]))
        rest = prompts[len(choices) : round(len(choices) * seconds / (time.perf_counter() - begun))]
        choices += track(pool.map(answer, rest), "The teacher answers", len(rest))
        taken = time.perf_counter() - begun
    finished = (each for each in zip(prompts, choices, strict=False) if each[1]["finish_reason"] == "stop")
    rows = [{"prompt": prompt, "answer": choice["message"]["content"]} for prompt, choice in finished]
    write_lines(runs / "answers.jsonl", rows)
    return {"prompts": len(choices), "minutes": taken / 60}


def measure_sft(keys: list[str], runs: Path, writing_minutes: float) -> Figures:
    """Trains the student on the teacher's own answers, and evaluates it."""
    learner = settings.load(str(runs / "forward" / "config.yaml")).learner
    own = [f"learner.{key}={getattr(learner, key)}" for key in SHARED_KEYS]
    own += [f"learner.lora.rank={learner.lora.rank}", "learner.epochs=1", "learner.max_steps=null"]
    command("run", "sft", *keys, *own, f"data.train={runs / 'answers.jsonl'}", run_dir=runs / "sft")
    return trained_figures(runs / "sft", writing_minutes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("train", metavar="TRAIN")
    parser.add_argument("test", metavar="TEST")
    parser.add_argument("overrides", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--runs", type=Path, default=Path("runs/teacher-gap"), help="the folder of the runs")
    parser.add_argument("--out", type=Path, help="a JSON file that keeps the results")
    arguments = parser.parse_args()
    saved, runs = Measurements(arguments.out, {"overrides": arguments.overrides}), arguments.runs
    os.environ |= cpu_environment()
    keys = [f"model.path={STUDENT}", f"data.test={arguments.test}", *EVALUATION, *arguments.overrides]
    config = settings.load("opd", [f"teacher.path={TEACHER}", *keys])
    prompts = [row.prompt for row in read_table(arguments.train, config.data, split="train", prompts_alone=True)]
    runs.mkdir(parents=True, exist_ok=True)
    write_lines(runs / "prompts.jsonl", [{"prompt": prompt} for prompt in prompts])
    saved.take(0, "gap", "teacher", partial(measure_teacher, config, runs))
    saved.take(0, "gap", "forward", partial(measure_distillation, "forward", config, keys, runs))
    saved.take(0, "gap", "answers", partial(write_answers, config, prompts, runs))
    saved.take(0, "gap", "sft", partial(measure_sft, keys, runs, saved.workloads["gap"]["answers"][0]["minutes"]))
    saved.take(0, "gap", "reverse", partial(measure_distillation, "reverse", config, keys, runs))
    Console(width=120).print(medians_table("", saved.workloads["gap"]))


if __name__ == "__main__":
    main()
