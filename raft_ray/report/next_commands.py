"""Writes the commands with which a user talks to a trained model and serves it."""

import shlex
from pathlib import Path

from raft_ray.config import Config
from raft_ray.report.verdict import Verdict


def next_commands(config: Config, run_dir: Path, verdict: Verdict | None = None) -> list[str]:
    """Returns the last lines that a run prints. A model with a red verdict is not offered for serving."""
    run = shlex.join([str(run_dir), *["model.trust_remote_code=true"] * config.model.trust_remote_code])
    lines = [f"Talk to it: raft-ray chat {run}"]
    if verdict is None or verdict.tone != "bad":
        lines.append(f"Serve it:   raft-ray serve {run}")
    if config.eval.enabled and config.eval.ifeval_rows == 0:
        ifeval = ["raft-ray", "eval", str(run_dir), "eval.ifeval_rows=null", "eval.ifeval_max_new_tokens=512"]
        lines.insert(0, f"Test instruction following on IFEval's 541 prompts: {shlex.join(ifeval)}")
    return lines
