"""Lists the ways to put a run's roles on GPUs, in the order in which the preset `auto` prefers them.

The kind of training decides first, since it affects the result: the configured one, then a small adapter, then that
adapter on 4-bit weights. Speed decides within each kind: separate GPUs, then one GPU, then one GPU in turns.
"""

from collections.abc import Iterator
from itertools import product
from typing import Any

from raft_ray.config import Config, LoraBase, SyncAdapter, SyncBackend, TeacherPlace

MAX_LEARNERS = 8
MAX_ENGINES = 6
MAX_TEACHERS = 2
"""A step has 8 to 32 rows, which keep no more processes than these busy."""

LayoutKeys = dict[str, Any]
"""Values by dotted config key."""

_ON_GPU: LayoutKeys = {
    "learner.zero_stage": 2,
    "sync.backend": SyncBackend.auto,
    "sync.adapter": SyncAdapter.auto,
    "refine.batch": 256,
    "eval.batch": 256,
}


def candidate_layouts(
    config: Config, kind: LayoutKeys, gpus: int, engine_gpus: int, teacher_gpus: int
) -> Iterator[LayoutKeys]:
    """Yields the layouts of one kind of training on `gpus` GPUs, from the fastest to the smallest.

    Args:
        kind: one of `training_kinds`.
        engine_gpus: the number of GPUs that one vLLM engine needs for this model.
        teacher_gpus: the number of GPUs that one teacher needs.
    """
    places = [config.teacher.place]
    if "teacher.place" in config.run.auto and (kind or config.learner.lora.rank):
        places = [TeacherPlace.learner, TeacherPlace.own]  # The frozen weights beneath an adapter are the teacher.
    elif "teacher.place" in config.run.auto and config.distill.damping.rank:
        places = [TeacherPlace.own, TeacherPlace.learner]  # A teacher actor scores each stored answer only once.
    for stage, learners, place in product((2, 3), _learner_counts(config, gpus), places):
        if stage == 3 and learners == 1:
            continue
        training = {"learner.num_gpus": 1.0, "learner.num_workers": learners, "learner.zero_stage": stage}
        for others in _other_roles(config, gpus - learners, place, engine_gpus, teacher_gpus):
            yield _ON_GPU | kind | training | {"teacher.place": place} | others
    shares = {"rollout.num_gpus": 0.25, "teacher.num_gpus": 0.15, "learner.num_gpus": 0.6}
    for turns, place in product(({}, {"rollout.sleep_mode": True}), places):
        yield _ON_GPU | kind | shares | {"teacher.place": place} | turns


def training_kinds(adapter: LayoutKeys) -> list[LayoutKeys]:
    """Returns the settings of the configured training, of `adapter`, and of `adapter` on 4-bit weights."""
    return [{}, adapter, adapter | {"learner.lora.base": LoraBase.nf4}]


def inference_layout(engine_gpus: int, teacher_gpus: int) -> LayoutKeys:
    """Returns the layout of a command that trains nothing, in which each process has whole GPUs."""
    return _ON_GPU | _whole_gpus(engine_gpus, teacher_gpus)


def _learner_counts(config: Config, gpus: int) -> list[int]:
    """Returns the numbers of learners to try. A power of two divides the batch sizes that `auto` chooses."""
    if gpus == 1:
        return []
    if "learner.num_workers" not in config.run.auto:
        return [config.learner.num_workers]
    return [count for count in range(min(gpus, MAX_LEARNERS), 0, -1) if count.bit_count() == 1]


def _other_roles(
    config: Config, gpus: int, place: TeacherPlace, engine_gpus: int, teacher_gpus: int
) -> Iterator[LayoutKeys]:
    """Yields the ways to put engines and teachers on the `gpus` GPUs that the learners leave."""
    whole = _whole_gpus(engine_gpus, teacher_gpus)
    most_teachers = 0
    if config.uses_rollouts and place is TeacherPlace.own:
        # Sampling is slower than scoring, so there is one teacher for three engines.
        most_teachers = min(MAX_TEACHERS, max(1, gpus // (3 * engine_gpus + teacher_gpus)))
    if not config.uses_engines:
        yield whole
        return
    for engines in range(min(MAX_ENGINES, (gpus - most_teachers * teacher_gpus) // engine_gpus), 0, -1):
        yield whole | {"rollout.actors": engines, "teacher.actors": max(1, min(most_teachers, engines // 3))}
    if most_teachers and gpus == 1:
        yield {"rollout.num_gpus": 0.6, "teacher.num_gpus": 0.4}


def _whole_gpus(engine_gpus: int, teacher_gpus: int) -> LayoutKeys:
    return {
        "rollout.num_gpus": float(engine_gpus),
        "rollout.tensor_parallel": engine_gpus,
        "teacher.num_gpus": float(teacher_gpus),
    }
