"""A training by itself: on gold answers, without refinement, baselines or an evaluation."""

from pathlib import Path

from actors.run import train
from raft_ray.config import settings


def train_alone(preset: str, run_dir: Path, steps: int, *keys: str) -> None:
    """Train `steps` steps in a run folder; `keys` are `KEY=VALUE`, and the last of a key counts."""
    alone = ["refine.enabled=false", "distill.target=gold", "run.baselines=[]", "eval.enabled=false"]
    length = [f"learner.max_steps={steps}", f"learner.epochs={steps}"]
    train(settings.load(preset, [f"run.dir={run_dir}", *alone, *length, *keys]))
