"""Lists the ways to put a run's roles on GPUs, in the order in which the presets prefer them.

The kind of training decides first, since it affects the result: the configured one, then the same with its optimizer in
main memory, then a small adapter, then that adapter on 4-bit weights. A preset allows those whose keys it lists in
`run.auto`. Speed decides within each kind: separate GPUs, then one GPU, then one GPU in turns.
"""

from collections.abc import Collection, Iterator
from itertools import product
from typing import Any

from raft_ray.config import Config, LoraBase, Offload, SyncAdapter, SyncBackend, TeacherPlace

MAX_LEARNERS = 8
MAX_ENGINES = 6
MAX_TEACHERS = 2
"""A step has 8 to 32 rows, which keep no more processes than these busy."""
GPU_STALENESS = 7
"""The responses of eight steps then share an engine's call, which takes a GPU hardly longer than those of one."""

LayoutKeys = dict[str, Any]
"""Values by dotted config key."""

_ON_GPU: LayoutKeys = {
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
    if "teacher.place" in config.run.auto and ("learner.lora.rank" in kind or config.learner.lora.rank):
        places = [TeacherPlace.learner, TeacherPlace.own]  # The frozen weights beneath an adapter are the teacher.
    elif "teacher.place" in config.run.auto and config.distill.damping.rank:
        places = [TeacherPlace.own, TeacherPlace.learner]  # A teacher actor scores each stored answer only once.
    offload = kind.get("learner.offload", config.learner.offload)
    for shards_weights, learners, place in product((False, True), _learner_counts(config, gpus), places):
        if shards_weights and learners == 1:
            continue
        stage = 3 if shards_weights else fastest_zero_stage(learners, offload)
        training = {"learner.num_gpus": 1.0, "learner.num_workers": learners, "learner.zero_stage": stage}
        for others in _other_roles(config, gpus - learners, place, engine_gpus, teacher_gpus):
            yield _ON_GPU | kind | training | {"teacher.place": place} | others | staleness(config)
    shares = {"rollout.num_gpus": 0.25, "teacher.num_gpus": 0.15, "learner.num_gpus": 0.6}
    shares["learner.zero_stage"] = fastest_zero_stage(config.learner.num_workers, offload)
    for turns, place in product((staleness(config), {"rollout.sleep_mode": True}), places):
        yield _ON_GPU | kind | shares | {"teacher.place": place} | turns


def training_kinds(config: Config, adapter: LayoutKeys) -> list[LayoutKeys]:
    """Returns the settings of the configured training, and of each smaller kind that `run.auto` leaves to choose."""
    smaller = [{"learner.offload": [Offload.optimizer]}, adapter, adapter | {"learner.lora.base": LoraBase.nf4}]
    return [{}, *(kind for kind in smaller if kind.keys() & config.run.auto)]


def fastest_zero_stage(learners: int, offload: Collection[Offload]) -> int:
    """Returns the ZeRO stage for learners on GPUs. A single one has nothing to shard, but offloading needs a stage."""
    if Offload.parameters in offload:
        return 3
    return 2 if learners > 1 or offload else 0


def staleness(config: Config) -> LayoutKeys:
    """Returns the staleness for a run with rollouts. Engines that take turns with the learners cannot have any."""
    return {"sync.max_staleness": GPU_STALENESS} if config.plan.needs_rollouts and not config.plan.takes_turns else {}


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
    if config.plan.needs_teacher and place is TeacherPlace.own:
        # Sampling is slower than scoring, so there is one teacher for three engines.
        most_teachers = min(MAX_TEACHERS, max(1, gpus // (3 * engine_gpus + teacher_gpus)))
    if not config.plan.uses_engines:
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
