"""Measures the learning rate (`raft_ray.distill.rate`) before step 0, in a Ray task that has a learner's resources."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

import ray
import torch

from actors.distill.student_engine import load_student
from actors.runtime.cluster import log_to_file, role_options, use_threads
from actors.runtime.progress import Bars
from actors.runtime.remote import run_task, timeout_of
from actors.runtime.remote_counts import RemoteCount, remote_count
from actors.runtime.terminal import console
from raft_ray.config import Config
from raft_ray.distill.rate import BATCHES, general_pairs, measure_rate, probe_batches, wanted_effect
from raft_ray.errors import ModelError, RaftError
from raft_ray.models import load_chat
from raft_ray.models.damped_adapter import set_bases
from raft_ray.models.head import Pair
from raft_ray.models.prefix_tree import enable_prefix_trees
from raft_ray.models.prompts import EncodedRows
from raft_ray.runs.measured_rate import FILE, read_rate, write_rate
from raft_ray.runs.records import has_begun
from raft_ray.storage.files import writing

_PHASE = "Stage 2: learning rate"


def training_rate(
    config: Config, folder: str, table: EncodedRows, steps: int, bases: ray.ObjectRef | None, run_dir: Path, bars: Bars
) -> float:
    """Returns the peak learning rate of a training. A measured one is saved in `run_dir`, and only read after step 0.

    Args:
        bases: the bases of `distill.damping`, if that is on.

    Raises:
        RaftError: if the task fails, or the stored rate is missing or damaged.
    """
    if not config.learner.measure_lr:
        with writing(run_dir):
            (run_dir / FILE).unlink(missing_ok=True)
        return config.learner.lr
    if has_begun(run_dir):
        if (stored := read_rate(run_dir)) is None:
            raise RaftError(f"{run_dir / FILE}: is missing; put it back, or set learner.lr and run.allow_changes=true")
        return stored
    general = general_pairs(load_chat(folder, config.model))
    effect = wanted_effect(steps, is_damped=config.distill.damping.rank > 0)
    work = partial(_measure, config, folder, probe_batches(table), general, effect, bases, run_dir)
    who = f"the learning rate's measurement ({run_dir / 'logs' / 'rate.log'})"
    options = role_options(config, "learner")
    bars.update(_PHASE, 0, BATCHES)
    with remote_count(lambda done: bars.update(_PHASE, min(done, BATCHES - 1), BATCHES)) as count:
        found: float | None = run_task(
            partial(work, count), options, timeout_of(config, "learner"), who, own_process=True
        )
    bars.update(_PHASE, BATCHES, BATCHES)
    rate = found or config.learner.lr
    write_rate(run_dir, rate)
    if found:
        console.print(f"The learning rate is {rate:g}, by the model's response to a first step", highlight=False)
    else:
        console.print(f"The learning rate is {rate:g}, a guess, since one GPU has no room for a step", highlight=False)
    return rate


def _measure(
    config: Config,
    folder: str,
    batches: list[list[Pair]],
    general: list[Pair],
    effect: float,
    bases: ray.ObjectRef | None,
    run_dir: Path,
    done: RemoteCount,
) -> float | None:
    """Measures on the learner's device. Returns None if its GPU is too small, since a CPU would take hours."""
    log_to_file(run_dir, "rate")
    use_threads(config.learner.threads)
    plain = replace(config, learner=replace(config.learner, liger=False, gradient_checkpointing=False))
    model = load_student(plain, folder, checked=False).eval()
    set_bases(model, ray.get(bases, timeout=config.learner.timeout) if bases else {})
    try:
        if not (config.learner.num_gpus and torch.cuda.is_available()):
            if config.learner.share_prompt is not False:
                enable_prefix_trees(model)
        elif not config.trains_on_quantised:  # A quantised model is loaded onto the GPU, and cannot be moved.
            model.cuda()
        return measure_rate(model, batches, general, guess=config.learner.lr, effect=effect, progress=done.set)
    except torch.OutOfMemoryError:
        return None
    except ValueError as error:
        raise ModelError(f"learner.measure_lr=true: {error}; set learner.lr, or another model.dtype") from error
