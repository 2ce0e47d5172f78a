"""Tries the start of stage 2 before hours go into stage 1: the student in a learner's place, then, with
`sync.adapter=hot`, its adapter on an engine. Each is a Ray task whose process ends with it and gives its memory back.
"""

from dataclasses import replace
from pathlib import Path

import ray

from actors.distill.rollout import RolloutActor
from actors.distill.student_engine import load_student
from actors.engine.weight_sync import Publisher
from actors.runtime.cluster import log_to_file, role_options, use_threads
from actors.runtime.remote import Hung, failure
from raft_ray.config import LoraBase, TrainingPlan
from raft_ray.models.prompts import EncodedRows


def try_model(plan: TrainingPlan, folder: str, run_dir: Path) -> None:
    """Test-loads the student, and its hot adapter in a vLLM engine, to find errors before stage 1.

    Raises:
        RaftError: if a learner's start or the adapter's first sync would fail or time out.
    """
    trials = [("learner", _load, plan.learner.timeout)]
    if plan.swaps_adapters:  # Which layers vLLM can adapt shows only when it is given an adapter.
        trials.append(("rollout", _swap, plan.learner.timeout + plan.rollout.timeout + plan.sync.timeout))
    for role, trial, limit in trials:
        who = f"a {role}'s trial ({run_dir / 'logs' / 'trial.log'})"
        once = ray.remote(max_calls=1, max_retries=0)(trial)  # Else kills for memory are retried without end.
        task = once.options(**role_options(plan, role)).remote(plan, folder, run_dir)
        try:
            ray.get(task, timeout=limit)
        except ray.exceptions.GetTimeoutError as error:
            ray.cancel(task, force=True)  # A comparison goes on, and needs the place.
            raise Hung(f"{who}: still loading the model after {limit:g} s; raise {role}.timeout") from error
        except ray.exceptions.RayError as error:
            raise failure(error, who, "loading the model") from error


def _load(plan: TrainingPlan, folder: str, run_dir: Path) -> None:
    log_to_file(run_dir, "trial")
    use_threads(plan.learner.threads)
    load_student(plan, folder)


def _swap(plan: TrainingPlan, folder: str, run_dir: Path) -> None:
    log_to_file(run_dir, "trial")
    use_threads(plan.rollout.threads)
    # Nothing is sharded here, and a quantised base would lie on the engine's GPU.
    lora = replace(plan.learner.lora, base=LoraBase.full)
    plan = replace(plan, learner=replace(plan.learner, zero_stage=0, lora=lora))
    model = load_student(plan, folder, checked=False, on_host=True)  # The learner's trial has checked it.
    weights = Publisher(plan, model, 0, hold=lambda _: {}).offer(0)
    RolloutActor(plan, folder, EncodedRows(), "trial", str(run_dir)).load_weights(weights)
