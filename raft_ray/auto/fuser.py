"""Lets a stronger teacher, if the user names one, also write the answers that the student cannot write in stage 1."""

from raft_ray.config import RefineModelConfig, Target
from raft_ray.config.choices import Chooser
from raft_ray.config.refine import TEACHER
from raft_ray.config.scope import Scope
from raft_ray.config.training_plan import Teacher
from raft_ray.generation.teacher_server import connected
from raft_ray.models.locations import teacher_folder
from raft_ray.planning.model_sizes import model_size
from raft_ray.planning.workload import InputProfile
from raft_ray.system.machine import Machine

MAX_WEIGHTS_SHARE = 0.7
"""An engine's weights may take this part of its share of a GPU."""


def choose_fuser(chooser: Chooser, profile: InputProfile, machine: Machine, scope: Scope) -> None:
    """Makes the model of `teacher.path` the fuser of a domain set. It follows the placement, whose GPUs it takes."""
    config = chooser.config
    is_open = "refine.fuser" in config.run.auto and TEACHER not in config.refine.models
    refines = scope.of(config).refine.enabled and config.target is not Target.gold and not profile.is_refined
    is_domain = config.refine.solve or profile.is_domain_set
    if not (is_open and refines and is_domain and config.names_teacher and config.teacher.path):
        return
    teacher = config.plan.teacher_of()
    model = _served(chooser, teacher, profile) if teacher.is_served else _local(chooser, profile, machine)
    if model:
        config.refine.models[TEACHER] = model
        chooser.propose({"refine.fuser": TEACHER}, "The teacher helps to write the answers of stage 1", matters=True)


def _served(chooser: Chooser, teacher: Teacher, profile: InputProfile) -> RefineModelConfig:
    server, served = connected(teacher, chooser.config, profile.folder)
    timeout = chooser.config.teacher.timeout
    return RefineModelConfig(base_url=server.url, model=served.name, api_key_env=teacher.api_key_env, timeout=timeout)


def _local(chooser: Chooser, profile: InputProfile, machine: Machine) -> RefineModelConfig | None:
    """Returns the teacher's engine for stage 1, or None if it is no larger than the student or has no room."""
    config = chooser.config
    gpus = config.teacher.num_gpus
    size, own = (model_size(config, folder) for folder in (teacher_folder(config, profile.folder), profile.folder))
    if size.parameters <= own.parameters:
        return None
    has_room = size.weight_bytes <= MAX_WEIGHTS_SHARE * gpus * min(machine.gpus, default=0)
    if config.rollout.num_gpus and not (has_room and size.splits_over(max(1, int(gpus)))):
        chooser.lines.append("The teacher's share of the GPUs holds no engine, so stage 1 does without it as the fuser")
        return None
    return RefineModelConfig(path=config.teacher.path, num_gpus=gpus, tensor_parallel=max(1, int(gpus)))
