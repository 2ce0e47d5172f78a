"""Reads from a run's folder how far the run has come, for `raft-ray status` while no training can be asked."""

import shlex
from enum import StrEnum
from pathlib import Path

from raft_ray.config.resume import stored_settings
from raft_ray.errors import RaftError
from raft_ray.runs.current_stage import read_stage
from raft_ray.runs.folders import is_comparison
from raft_ray.runs.lock import is_held


class RunState(StrEnum):
    """Whether a driver works on a run, and if not, whether the run has reached its end."""

    running = "running"
    interrupted = "interrupted"
    finished = "finished"


def run_state(run_dir: Path) -> RunState:
    """Returns the state of a run, or of a training inside one. Raises `RaftError` if the folder holds no run."""
    if any(map(is_held, (run_dir, *run_dir.parents))):
        return RunState.running
    if not (run_dir / "config.yaml").is_file():
        raise RaftError(f"{run_dir}: holds no run (no config.yaml); name the folder that the run has printed")
    is_inside = "methods" in run_dir.parts[-4:]
    has_model = (run_dir / "model" / "config.json").exists()
    if (run_dir / "report.html").exists() and (has_model or not (run_dir / "metrics.jsonl").exists()):
        return RunState.finished
    is_done = has_model and (is_inside or not stored_settings(run_dir).eval.enabled)
    return RunState.finished if is_done else RunState.interrupted


def describe_state(run_dir: Path, state: RunState, steps: int) -> str:
    """Returns a line on a run that has trained `steps` steps, with the command that continues an interrupted one."""
    progress = f"after {steps:,} training step{'s' * (steps != 1)}" if steps else "before any training step"
    if (run_dir / "model" / "config.json").exists():
        progress += f"; its model is in {run_dir / 'model'}"
    if state is RunState.running and (now := read_stage(run_dir)):
        return f"running {now['stage']}, {now['done']:,} of {now['total']:,}, {progress}"
    if state is RunState.running:
        return f"running, in another stage than the training, {progress}"
    if state is RunState.finished:
        return f"finished {progress}" if steps else "finished"
    command = shlex.join(["raft-ray", "compare" if is_comparison(run_dir) else "run", str(run_dir), "--resume"])
    return f"interrupted {progress}; go on with: {command}"
