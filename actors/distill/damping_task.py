"""Computes the bases of `raft_ray.distill.damping` before step 0, in a Ray task that has the teacher's resources."""

import logging
import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import torch
from safetensors.numpy import save

from actors.runtime.cluster import log_to_file, role_options, use_threads
from actors.runtime.progress import Bars
from actors.runtime.remote import run_task, timeout_of
from actors.runtime.remote_counts import RemoteCount, remote_count
from raft_ray.config import TrainingPlan
from raft_ray.config.streams import Stream
from raft_ray.config.training_plan import Teacher
from raft_ray.distill.damping import (
    STRESSED_TOKENS,
    SharedPass,
    damped_bases,
    sample_groups,
    sample_pairs,
    split_repeated,
    tokens_to_read,
)
from raft_ray.distill.reused_targets import group_targets, stored_groups
from raft_ray.distill.teacher import load_teacher
from raft_ray.models.damped_adapter import FILE, Bases, damped_inputs, read_bases
from raft_ray.models.head import Pair
from raft_ray.models.output_identity import output_identity
from raft_ray.models.prefix_tree import tree_depth
from raft_ray.models.prompts import EncodedRow, EncodedRows
from raft_ray.planning.memory import student
from raft_ray.planning.working_memory import damping_workspace
from raft_ray.runs.records import has_begun
from raft_ray.storage.files import write_whole
from raft_ray.system.machine import this_machine

_PHASE = "Stage 2: damping"


def training_bases(
    plan: TrainingPlan, folder: str, table: EncodedRows, streams: Sequence[Stream], run_dir: Path, bars: Bars
) -> Bases:
    """Returns each layer's fixed input directions, to which `distill.damping` restricts the weight updates.

    They let a layer learn the training set while disturbing other text little. They are computed before step 0 and
    saved in `run_dir`, and only read afterwards.

    Raises:
        RaftError: if the task fails, or the stored file is missing or damaged.
    """
    if not has_begun(run_dir):
        taught_rows, held_rows, stressed_rows = rows_by_role(table, streams)
        once, repeated = split_repeated(table, held_rows)
        kept = sample_pairs(table, once)
        groups = _scored_groups(plan, table, once, repeated)
        stressed = sample_pairs(table, [*repeated, *stressed_rows], STRESSED_TOKENS)
        taught = sample_pairs(table, taught_rows, tokens_to_read(table, plan.objective.damping_rank))
        options = role_options(plan, "teacher" if plan.uses_teachers else "learner")
        work = partial(_compute, plan, folder, kept, groups, taught, stressed, options["num_gpus"] > 0, run_dir)
        who = f"the damping ({run_dir / 'logs' / 'damping.log'})"
        bars.update(_PHASE, 0, 100)
        with remote_count(lambda percent: bars.update(_PHASE, percent, 100)) as count:
            stored = run_task(partial(work, count), options, timeout_of(plan, "learner"), who, own_process=True)
        write_whole(run_dir / FILE, stored)
        bars.update(_PHASE, 100, 100)
    return read_bases(run_dir)


def rows_by_role(table: EncodedRows, streams: Sequence[Stream]) -> tuple[list[int], list[int], list[int]]:
    """Returns the indices of the rows that teach, of those that hold the student, and of those that are stressed."""
    taught: list[int] = []
    held: list[int] = []
    stressed: list[int] = []
    for stream in streams:
        for index in table.indices(stream.name):
            # A teacher that reads more than the student, such as the language to answer in, changes the student too.
            if stream.teaches or table[index].teacher_prompt not in ([], table[index].prompt):
                taught.append(index)
            else:
                (stressed if stream.stressed else held).append(index)
    return taught, held, stressed


def _scored_groups(
    plan: TrainingPlan, table: EncodedRows, once: list[int], repeated: list[int]
) -> list[list[EncodedRow]]:
    """Returns a sample of the groups in which the teacher scores the rehearsed text, if it scores all of that text.

    The damping then reads these groups, and leaves their targets in the user's cache for the teacher.
    """
    if not (plan.uses_teachers and plan.teachers == [Teacher()]):
        return []
    wanted = {*once, *repeated}
    groups = [group for group in stored_groups(plan, table) if any(row.row in wanted for row in group)]
    rows = [row for group in groups for row in group]
    if wanted - {row.row for row in rows} or any(row.teacher_prompt != row.prompt for row in rows):
        return []
    return sample_groups(groups)


def _compute(
    plan: TrainingPlan,
    folder: str,
    kept: list[Pair],
    groups: list[list[EncodedRow]],
    taught: list[Pair],
    stressed: list[Pair],
    on_gpu: bool,
    run_dir: Path,
    percent: RemoteCount,
) -> bytes:
    log_to_file(run_dir, "damping")
    use_threads(plan.teacher.threads)
    layers = list(damped_inputs(student(plan, folder, settles=False)))
    model = load_teacher(plan, folder, on_gpu=on_gpu)
    rank = plan.objective.damping_rank
    targets = partial(group_targets, model, plan, output_identity(model, folder))
    shared = [SharedPass([(row.prompt, list(row.response)) for row in rows], partial(targets, rows)) for rows in groups]
    # Otherwise the teacher would pad a group, or read it in several passes.
    if shared and all(_is_one_tree(model, each.pairs, plan.teacher.planned_tokens) for each in shared):
        kept = []
    else:
        shared = []

    def progress(share: float) -> None:
        percent.set(int(99 * share))

    room = min(psutil.virtual_memory().available, this_machine().memory) // 2
    workspace = damping_workspace(max(model.get_submodule(name).in_features for name in layers), rank)
    compute = partial(damped_bases, model, layers, kept, taught, rank, progress, stressed, shared, room)
    return save(_within_memory(compute, workspace))


def _within_memory(compute: Callable[[int], Iterable[tuple[str, np.ndarray]]], workspace: int) -> dict[str, np.ndarray]:
    """Returns the bases of `compute(workspace)`. If the GPU runs out of memory, all of it becomes the workspace."""
    try:
        return dict(compute(workspace))
    except torch.OutOfMemoryError:
        logging.warning("the GPU ran out of memory; the damping begins again, with its inputs in host memory")
    return dict(compute(sys.maxsize))


def _is_one_tree(model: Any, pairs: list[Pair], tokens: int) -> bool:
    lengths = [len(prompt) + len(response) for prompt, response in pairs]
    return max(lengths) <= tree_depth(model) and sum(lengths) <= tokens
