"""Tries the start of stage 2 before hours go into stage 1: the student in a learner's place, then, with
`sync.adapter=hot`, its adapter on an engine. Each is a Ray task whose process ends with it and gives its memory back.
"""

from pathlib import Path

import ray

from actors.distill.rollout import RolloutActor
from actors.distill.student_engine import load_student
from actors.engine.weight_sync import Publisher
from actors.runtime.cluster import log_to_file, role_options, use_threads
from actors.runtime.remote import Hung, failure
from raft_ray.config import Config, LoraBase
from raft_ray.models.prompts import EncodedRows


def try_model(config: Config, folder: str, run_dir: Path) -> None:
    """Test-loads the student, and its hot adapter in a vLLM engine, to find errors before stage 1.

    Raises:
        RaftError: if a learner's start or the adapter's first sync would fail or time out.
    """
    trials = [("learner", _load, config.learner.timeout)]
    if config.swaps_adapters:  # Which layers vLLM can adapt shows only when it is given an adapter.
        trials.append(("rollout", _swap, config.learner.timeout + config.rollout.timeout + config.sync.timeout))
    for role, trial, limit in trials:
        who = f"a {role}'s trial ({run_dir / 'logs' / 'trial.log'})"
        once = ray.remote(max_calls=1, max_retries=0)(trial)  # Else kills for memory are retried without end.
        task = once.options(**role_options(config, role)).remote(config, folder, run_dir)
        try:
            ray.get(task, timeout=limit)
        except ray.exceptions.GetTimeoutError as error:
            ray.cancel(task, force=True)  # A comparison goes on, and needs the place.
            raise Hung(f"{who}: still loading the model after {limit:g} s; raise {role}.timeout") from error
        except ray.exceptions.RayError as error:
            raise failure(error, who, "loading the model") from error


def _load(config: Config, folder: str, run_dir: Path) -> None:
    log_to_file(run_dir, "trial")
    use_threads(config.learner.threads)
    load_student(config, folder)


def _swap(config: Config, folder: str, run_dir: Path) -> None:
    log_to_file(run_dir, "trial")
    use_threads(config.rollout.threads)
    # Nothing is sharded here, and a quantised base would lie on the engine's GPU.
    config.learner.zero_stage, config.learner.lora.base = 0, LoraBase.full
    model = load_student(config, folder, checked=False, on_host=True)  # The learner's trial has checked it.
    weights = Publisher(config, model, 0, hold=lambda _: {}).offer(0)
    RolloutActor(config, folder, EncodedRows(), "trial", str(run_dir)).load_weights(weights)
