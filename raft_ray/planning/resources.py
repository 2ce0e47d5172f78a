"""The processes of each stage of a run, and the CPUs and GPUs that they ask for."""

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any

from raft_ray.config import Config, TrainingPlan
from raft_ray.config.scope import Scope
from raft_ray.config.settings import for_method
from raft_ray.system.machine import NodeResources, take_gpus


def method_configs(config: Config) -> list[Config]:
    """Returns the config of the run's method, followed by the configs of its baselines."""
    return [config, *(for_method(config, name) for name in config.run.baselines)]


@dataclass(frozen=True)
class Processes:
    """A group of identical, concurrent processes, such as the learners, with the CPUs and GPUs that each requests."""

    section: str
    count: int
    cpus: float
    """The CPUs of each process."""
    gpus: float


def required_resources(stages: Iterable[list[Processes]]) -> tuple[float, float]:
    """Returns the (CPUs, GPUs) that a run needs: the maximum of each over its stages, which run one at a time."""
    cpus, gpus = [0.0], [0.0]
    for stage in stages:
        cpus.append(sum(one.count * one.cpus for one in stage))
        gpus.append(sum(one.count * one.gpus for one in stage))
    # Shares of 0.2, 0.2, 0.2, 0.1 and 0.3 add up to more than 1; Ray counts in ten-thousandths.
    return round(max(cpus), 4), round(max(gpus), 4)


def gpus_needed(stage: list[Processes]) -> int:
    """Returns the number of GPUs that a stage needs, given that a fractional share cannot span two GPUs.

    For example, two GPUs that each hold shares of 0.6 and 0.3 have no room for 0.2.
    """
    free: list[float] = []
    for one in sorted(stage, key=attrgetter("gpus"), reverse=True):
        for _ in range(one.count if one.gpus else 0):
            take_gpus(free, one.gpus)
    return len(free)


def fits_nodes(stage: list[Processes], nodes: list[NodeResources]) -> bool:
    """Returns whether a stage's processes, placed in order by first fit, each find their CPUs and GPUs on one node."""
    placed: list[list[Processes]] = [[] for _ in nodes]
    for group in sorted(stage, key=lambda group: not group.gpus):
        process = replace(group, count=1)
        for _ in range(group.count):
            for node, others in zip(nodes, placed, strict=True):
                together = [*others, process]
                if required_resources([together])[0] <= node.cpus and gpus_needed(together) <= node.gpus:
                    others.append(process)
                    break
            else:
                return False
    return True


def stages(config: Config, scope: Scope = Scope.ALL) -> Iterator[list[Processes]]:
    """Yields the processes that run side by side, for each stage within `scope`."""
    config = scope.of(config)
    if config.refine.enabled:
        yield _stage1(config)
        if config.refine.gap:
            yield [_processes("teacher", config.teacher, config.teacher.actors)]
    for made in method_configs(config) if Scope.TRAIN in scope else ():
        yield stage2(made.plan)
        if made.keeps_answers or made.writes_questions:
            # An engine writes these before the learners start.
            yield [_processes("rollout", made.refining_engine)]
        if (
            made.distill.rewordings
            and (name := made.distill.reworder) in made.refine.models
            and made.refine.is_local(name)
        ):
            yield [_processes(f"refine.models.{name}", made.refine.models[name])]
    if config.eval.enabled:
        # An engine, a model as teachers have it, and the judges.
        yield [_processes("rollout", config.lone_engine)]
        yield [_processes("teacher", config.teacher)]
        for name in config.eval.judges:
            if name in config.refine.models:
                yield [_processes(f"refine.models.{name}", config.refine.models[name])]


def _stage1(config: Config) -> list[Processes]:
    """Returns the process counts, CPUs and GPUs of the vLLM engines that refine the training answers (stage 1)."""
    used = config.refine.local_models
    models = {name: model for name, model in config.refine.models.items() if name in used}
    found = [_processes(f"refine.models.{name}", model, model.actors) for name, model in models.items()]
    return [*found, *([_processes("rollout", config.refining_engine, config.refine.actors)] if "self" in used else [])]


def stage2(plan: TrainingPlan) -> list[Processes]:
    """Returns the groups of processes that run during one training, with the CPUs and GPUs that they request.

    Distillation and rehearsal run rollout actors, teachers (`teacher.place=own`), learners and one pipeline actor side
    by side; `sft` and `sdft` alone run learners only, with `eval.every` rollout actors and the pipeline actor as well.
    """
    found = [_processes("learner", plan.learner, plan.learner.num_workers)]
    if plan.uses_engines:
        found += [_processes("rollout", plan.rollout, plan.rollout.actors), Processes("pipeline", 1, 1, 0)]
    if plan.uses_teachers:
        found.append(_processes("teacher", plan.teacher, plan.teacher.actors))
    return found


def share_cpus(configs: Sequence[Config], cpus: float) -> None:
    """Lowers the roles' `num_cpus` in place, if a cluster of `cpus` has not one for each, as a local run does.

    It leaves a training alone in which the user has changed a role's CPUs or its number of processes.
    """
    shares = []
    for config in configs:
        roles = [one for one in stage2(config.plan) if one.section != "pipeline"]
        left = cpus - config.plan.uses_engines  # The pipeline actor keeps its CPU.
        if 0 < left < len(roles) and all((one.count, one.cpus) == (1, 1) for one in roles):
            shares += [(getattr(config, one.section), math.floor(100 * left / len(roles)) / 100) for one in roles]
    for section, share in shares:
        section.num_cpus = min(section.num_cpus, share)


def _processes(name: str, section: Any, count: int = 1) -> Processes:
    return Processes(name, count, section.num_cpus, section.num_gpus)
