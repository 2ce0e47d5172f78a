"""Runs the trial of `raft_ray.distill.reference` before step 0, in a Ray task that has the teacher's resources."""

from dataclasses import replace
from functools import partial
from pathlib import Path

from actors.runtime.cluster import log_to_file, role_options, use_threads
from actors.runtime.remote import run_task, timeout_of
from raft_ray.config import Config, ShowReference
from raft_ray.data import RowTable
from raft_ray.distill.encoding import encode
from raft_ray.distill.reference import SAMPLE_ROWS, ReferenceTrial, choose_reference, follow_rate, reference_ways
from raft_ray.distill.teacher import load_teacher
from raft_ray.models.head import Pair
from raft_ray.models.locations import teacher_folder


def with_turns(config: Config, turns: int) -> Config:
    """Returns a copy of `config` that sets how the teacher's prompt includes the reference (correct) answer.

    The answer appears in `turns` earlier chat turns or, if `turns` is 0, inside the teacher's prompt template.
    """
    if turns == 0:
        return replace(config, teacher=replace(config.teacher, reference=ShowReference.template))
    return replace(config, teacher=replace(config.teacher, reference=ShowReference.turn, reference_turns=turns))


def try_references(config: Config, folder: str, rows: RowTable, run_dir: Path) -> ReferenceTrial:
    """Measures on a sample of `rows` how well the teacher follows the reference answer, in each prompt format that
    `teacher.reference` allows. Raises `RaftError`.
    """
    sample = [replace(row, index=index) for index, row in enumerate(rows.sample(SAMPLE_ROWS))]
    pairs = {}
    for turns in reference_ways(config.teacher):
        encoded, _ = encode(with_turns(config, turns), folder, sample)
        pairs[turns] = [(row.teacher_prompt, row.answer) for row in encoded.values()]
    options = role_options(config.plan, "learner" if config.plan.learners_score else "teacher")
    work = partial(_score_ways, config, teacher_folder(config, folder), pairs, options["num_gpus"] > 0, run_dir)
    who = f"the teacher's trial ({run_dir / 'logs' / 'trial.log'})"
    trial: ReferenceTrial = run_task(work, options, timeout_of(config, "teacher") * len(pairs), who, own_process=True)
    return trial


def _score_ways(
    config: Config, folder: str, pairs: dict[int, list[Pair]], on_gpu: bool, run_dir: Path
) -> ReferenceTrial:
    log_to_file(run_dir, "trial")
    use_threads(config.teacher.threads)
    model = load_teacher(config.plan, folder, on_gpu=on_gpu)
    rows = len(pairs[min(pairs)])
    return choose_reference(
        list(pairs), lambda turns: follow_rate(model, pairs[turns], config.teacher.planned_tokens), rows
    )
