"""Times a short training alone and beside one busy process, in turn.

    python benchmarks/busy_machine.py [KEY=VALUE ...] [--rounds 1] [--out FILE]

By default it trains twelve steps of SFT. The busy process is an endless loop at the training's own priority.
"""

import argparse
import json
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from rich.console import Console
from rich.progress import track
from timed_commands import Figures, Measurements, median_ratio, medians_table, phase_seconds, watch

KEYS = ["data.train=domain:geography", "distill.method=sft", "distill.rehearsal.rows=0", "learner.max_steps=12"]


def measure(overrides: list[str], *, is_busy: bool) -> Figures:
    with ExitStack() as stack:
        metrics = Path(stack.enter_context(tempfile.TemporaryDirectory()), "run", "metrics.jsonl")
        if is_busy:
            loop = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(loop.kill)
        command = [sys.executable, "-m", "raft_ray", "train", "auto", *KEYS, *overrides, f"run.dir={metrics.parent}"]
        seen = watch(command, {"RAFT_RAY_REUSE": "0"}, metrics, None)
        steps = [json.loads(line) for line in metrics.read_text().splitlines()]
    return {"whole command, s": seen.seconds, **phase_seconds(steps)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("overrides", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--out", type=Path, help="a JSON file that keeps the measurements")
    arguments = parser.parse_args()
    saved = Measurements(arguments.out, {"overrides": arguments.overrides})
    for index in track(range(arguments.rounds), "measuring", refresh_per_second=1):
        for name in ("alone", "busy"):
            saved.take(index, "training", name, partial(measure, arguments.overrides, is_busy=name == "busy"))
    rounds = saved.workloads["training"]
    table = medians_table("training", rounds)
    for figure in ("whole command", "step"):
        table.add_row(f"{figure}, ratio", "", median_ratio(f"{figure}, s", rounds["busy"], rounds["alone"]))
    Console(width=120).print(table)
    saved.exit_if_incomplete()


if __name__ == "__main__":
    main()
