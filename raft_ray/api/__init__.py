"""raft-ray's functions for Python programs. Importing this package loads neither torch, Ray nor vLLM."""

from raft_ray.api.answer_checks import check_rewording, check_rewrite, grade
from raft_ray.api.asking import ask
from raft_ray.api.commands import compare, evaluate, load_config, prepare, refine, run, train
from raft_ray.api.run_result import ModelScores, RunResult

__all__ = [
    "ModelScores",
    "RunResult",
    "ask",
    "check_rewording",
    "check_rewrite",
    "compare",
    "evaluate",
    "grade",
    "load_config",
    "prepare",
    "refine",
    "run",
    "train",
]
