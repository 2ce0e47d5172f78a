"""A preset runs as a job on the head that `ray start --head` makes of a machine with two cores."""

import json

from architectures.models import write_model
from ray_head import running_head

from raft_ray.config import settings


def test_a_damped_mixture_of_experts_is_trained_on_two_cpus(forks, tmp_path):
    """Its ninth step follows the comparison of the engine with the learner at version 8."""
    model, run_dir = write_model("glm4moe", tmp_path / "model"), tmp_path / "run"
    keys = [f"model.path={model}", "distill.damping.rank=8", "distill.rehearsal.rows=1", "learner.max_steps=9"]
    keys += ["distill.rehearsal.prompts=builtin", "distill.rehearsal.count=8", "distill.rehearsal.max_new_tokens=8"]
    keys += [
        "run.baselines=[]",
        "eval.ifeval_rows=0",
        *(f"{role}.threads=1" for role in ("rollout", "teacher", "learner")),
    ]
    with running_head(tmp_path, cpus=2) as head:
        job = head.submit("run", "smoke", *keys, "--run-dir", str(run_dir), timeout=560)

    assert job.returncode == 0, job.stdout + job.stderr
    assert settings.load(str(run_dir)).learner.num_cpus == 0.33
    assert json.loads((run_dir / "eval.json").read_text())["methods"]["raft"]["drift"]
    assert run_dir.stat().st_mode & 0o077 == 0
