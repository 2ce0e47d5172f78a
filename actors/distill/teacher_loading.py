"""Starts the teachers of a teacher actor: a transformers model, a vLLM engine or a server's client for each."""

from dataclasses import replace
from functools import partial

from raft_ray import models
from raft_ray.config import TeacherEngine, TrainingPlan
from raft_ray.config.training_plan import Teacher
from raft_ray.distill.prompt_targets import prompt_targets
from raft_ray.distill.reused_targets import ReusingTeacher
from raft_ray.distill.teacher import load_teacher
from raft_ray.distill.teacher_routing import Scorer, TeacherRouter
from raft_ray.generation.teacher_server import TeacherServer
from raft_ray.models.loading import vocabulary_size
from raft_ray.models.output_identity import output_identity
from raft_ray.models.prompts import EncodedRows
from raft_ray.planning.model_sizes import model_size

ENGINE_MEMORY = 0.8
"""The part of the actor's share of a GPU that an engine takes. The logits of whole prompts need the rest."""
SERVER_TIME = 0.8
"""The part of `teacher.timeout` that a server has, so that its silence is not taken for the actor's."""


def load_teachers(plan: TrainingPlan, original: str, folders: dict[Teacher, str], table: EncodedRows) -> TeacherRouter:
    """Returns the function that scores responses with all teachers of `plan`. Raises `ModelError`.

    Args:
        original: the student's original model.
        folders: the folder of each teacher that is no server.
    """
    on_engine = folders.get(plan.teacher_of()) if plan.teacher.engine is TeacherEngine.vllm else None
    context = models.model_context(original, plan.model)
    # transformers comes first, since vLLM changes some of its classes.
    loaded = {folder: _model(plan, folder, table) for folder in dict.fromkeys(folders.values()) if folder != on_engine}
    if on_engine:
        loaded[on_engine] = _engine(plan, on_engine, context, table)
    scorers = {
        teacher: _server(plan, teacher, original, context, table) if teacher.is_served else loaded[folders[teacher]]
        for teacher in plan.teachers
    }
    return TeacherRouter(plan, table, scorers, vocabulary_size(original, plan.model))


def _model(plan: TrainingPlan, folder: str, table: EncodedRows) -> Scorer:
    model = load_teacher(plan, folder, on_gpu=plan.teacher.num_gpus > 0)
    score = ReusingTeacher(model, plan, table, output_identity(model, folder))
    return Scorer(score, vocabulary_size(folder, plan.model))


def _engine(plan: TrainingPlan, folder: str, context: int, table: EncodedRows) -> Scorer:
    from actors.engine.vllm_engine import Engine

    teacher = plan.teacher
    cache = model_size(plan, folder).engine_cache_gib(max(context, teacher.planned_tokens))
    resources = replace(
        plan.rollout,
        num_gpus=teacher.num_gpus,
        tensor_parallel=max(1, int(teacher.num_gpus)),
        threads=teacher.threads,
        timeout=teacher.timeout,
        kv_cache_gib=cache,
        gpu_memory_utilization=ENGINE_MEMORY * min(1.0, teacher.num_gpus or 1.0),
    )
    engine = Engine(folder, plan.model, resources, context=context)
    score = partial(prompt_targets, engine.prompt_logprobs, context, plan, table)
    return Scorer(score, vocabulary_size(folder, plan.model))


def _server(plan: TrainingPlan, teacher: Teacher, original: str, context: int, table: EncodedRows) -> Scorer:
    chat = models.load_chat(original, plan.model)
    server = TeacherServer(teacher, chat, context, plan.objective.top_k, SERVER_TIME * plan.teacher.timeout)
    return Scorer(partial(prompt_targets, server.read, context, plan, table), len(chat.tokenizer))
