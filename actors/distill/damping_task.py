"""Computes the bases of `raft_ray.distill.damping` before step 0, in a Ray task that has the teacher's resources."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from safetensors.numpy import save

from actors.runtime.cluster import log_to_file, role_options, use_threads
from actors.runtime.progress import Bars
from actors.runtime.remote import run_task, timeout_of
from raft_ray.config import Config
from raft_ray.distill.damping import damped_bases, sample_pairs
from raft_ray.distill.teacher import load_teacher
from raft_ray.files import write_whole
from raft_ray.models.damped_adapter import FILE, Bases, damped_inputs, read_bases
from raft_ray.models.head import Pair
from raft_ray.models.prompts import EncodedRows
from raft_ray.planning.memory import student
from raft_ray.runs.records import has_begun


def training_bases(config: Config, folder: str, table: EncodedRows, run_dir: Path, bars: Bars) -> Bases:
    """Returns each layer's fixed input directions, to which `distill.damping` restricts the weight updates.

    They let a layer learn the training set while disturbing other text little. They are computed before step 0 and
    saved in `run_dir`, and only read afterwards.

    The bases are computed before step 0 and saved in `run_dir`, and only read afterwards.

    Raises:
        RaftError: if the task fails, or the stored file is missing or damaged.
    """
    if not has_begun(run_dir):
        bars.update("Stage 2: damping", 0, 1)
        kept, taught = (sample_pairs(table, table.indices(rehearses=rehearses)) for rehearses in (True, False))
        options = role_options(config, "teacher" if config.uses_teachers else "learner")
        work = partial(_compute, config, folder, kept, taught, options["num_gpus"] > 0, run_dir)
        who = f"the damping ({run_dir / 'logs' / 'damping.log'})"
        write_whole(run_dir / FILE, run_task(work, options, timeout_of(config, "learner"), who, own_process=True))
        bars.update("Stage 2: damping", 1, 1)
    return read_bases(run_dir)


def _compute(config: Config, folder: str, kept: list[Pair], taught: list[Pair], on_gpu: bool, run_dir: Path) -> bytes:
    log_to_file(run_dir, "damping")
    use_threads(config.teacher.threads)
    layers = list(damped_inputs(student(config, folder, settles=False)))
    model = load_teacher(config, folder, on_gpu=on_gpu)
    return save(dict(damped_bases(model, layers, kept, taught, config.distill.damping.rank)))
