"""Runs whole commands for the speed benchmarks, and keeps and shows their figures."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean, median
from typing import Any

import psutil
from rich.table import Table

PHASES = {
    "sampling": ["rollout"],
    "teacher": ["teacher"],
    "learner": ["forward_backward"],
    "optimizer": ["optimizer"],
    "weight sync": ["sync", "load"],
    "step": ["total"],
}
MEMORY_SECONDS = 5
"""Reading the memory walks every page table, so it is done rarely."""

Figures = dict[str, float]


class TrainerFailed(Exception):
    """A measured command has failed. The other trainers are still measured."""


@dataclass
class Watched:
    """What was seen of a command from outside."""

    seconds: float = 0.0
    first_line: float = 0.0
    """Seconds until the first step's metrics were written."""
    memory: int = 0


def watch(command: list[str], variables: dict[str, str], metrics: Path, checkout: Path | None) -> Watched:
    """Runs a command to its end. Raises `TrainerFailed` with the end of its output if it fails.

    Ray's workers import from the driver's working directory, so the command of another `checkout` runs in that folder.
    The output is kept beside the run folder.
    """
    seen, start, next_reading = Watched(), time.perf_counter(), 0.0
    with metrics.parent.with_suffix(".log").open("w+") as log:
        process = psutil.Popen(command, cwd=checkout, env=os.environ | variables, stdout=log, stderr=subprocess.STDOUT)
        while process.poll() is None:
            time.sleep(0.2)
            seen.seconds = time.perf_counter() - start
            if not seen.first_line and metrics.exists() and metrics.stat().st_size:
                seen.first_line = seen.seconds
            if seen.seconds > next_reading:
                with suppress(psutil.NoSuchProcess):
                    family = [process, *process.children(recursive=True)]
                    alive = (each for each in family if each.status() != psutil.STATUS_ZOMBIE)
                    seen.memory = max(seen.memory, sum(each.memory_full_info().pss for each in alive))
                    next_reading = seen.seconds + MEMORY_SECONDS
        if process.wait():
            log.seek(0)
            raise TrainerFailed(f"{' '.join(command)} failed:\n{log.read()[-4000:]}")
    return seen


def phase_seconds(steps: list[dict[str, Any]]) -> Figures:
    """Returns the mean seconds per step of each phase, from lines of `metrics.jsonl`."""
    return {
        f"{phase}, s": fmean(sum(step["seconds"].get(part, 0) for part in parts) for step in steps)
        for phase, parts in PHASES.items()
    }


Rounds = dict[str, list[Figures]]
"""Each trainer's figures, round by round. A round in which it failed has none."""


class Measurements:
    """The figures of a benchmark by workload. With a `path`, they are saved for a later command to complete."""

    def __init__(self, path: Path | None, options: dict[str, Any]) -> None:
        self.path, self.options = path, options
        self.workloads: dict[str, Rounds] = {}
        self.failed: list[str] = []
        if path and path.exists():
            saved = json.loads(path.read_text())
            if saved["options"] != options:
                sys.exit(f"{path} was measured with {saved['options']}; name another file")
            self.workloads = saved["workloads"]

    def take(self, index: int, workload: str, trainer: str, measure: Callable[[], Figures]) -> None:
        """Measures a trainer in round `index`, unless that is done. A failure is printed and ends nothing."""
        rounds = self.workloads.setdefault(workload, {}).setdefault(trainer, [])
        rounds += [{} for _ in range(len(rounds), index + 1)]
        if rounds[index]:
            return
        name = f"round {index + 1}, {workload}, {trainer}"
        try:
            rounds[index] = measure()
        except TrainerFailed as error:
            print(f"{name}: {error}", file=sys.stderr)
            self.failed.append(name)
            return
        step = rounds[index].get("step, s")
        print(f"{name}: {'measured' if step is None else f'{step:.1f} s per step'}", flush=True)
        if self.path:
            self.path.write_text(json.dumps({"options": self.options, "workloads": self.workloads}, indent=1) + "\n")

    def exit_if_incomplete(self) -> None:
        if self.failed:
            sys.exit(f"not measured: {'; '.join(self.failed)}")


def medians_table(title: str, rounds: Rounds) -> Table:
    """Returns a table with a column for each trainer, and a row with the medians of each figure."""
    table = Table(title, *rounds)
    for name in dict.fromkeys(name for own in rounds.values() for figures in own for name in figures):
        table.add_row(name, *(_median([each[name] for each in own if name in each]) for own in rounds.values()))
    return table


def median_ratio(name: str, above: list[Figures], below: list[Figures]) -> str:
    """Returns the median ratio of one figure over the rounds that both trainers finished, or "" if there are none."""
    return _median([one[name] / other[name] for one, other in zip(above, below, strict=False) if one and other])


def _median(values: list[float]) -> str:
    return f"{median(values):.2f}" if values else ""
