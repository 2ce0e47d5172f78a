"""Checks that the teachers which a config names can teach its student, token by token."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raft_ray import models
from raft_ray.config import Config, Divergence
from raft_ray.config.training_plan import Teacher
from raft_ray.errors import ModelError
from raft_ray.generation.teacher_server import connected
from raft_ray.models.chat import Chat
from raft_ray.models.locations import local_teacher


def check_teachers(config: Config, folder: str, chat: Chat) -> Iterator[str]:
    """Checks each named teacher of the student in `folder`, and yields a notice for each server with a limit on K.

    Raises:
        ModelError: if a teacher has other tokens or too short a context, or its server does not answer.
    """
    plan = config.plan
    is_trained = config.run.resume and Path(config.run.dir, "model").exists()
    for teacher in dict.fromkeys([plan.teacher_of(), *filter(None, plan.domain_teachers.values())]):
        if teacher.path and not teacher.is_served:
            _check_model(teacher, config, folder, chat)
        elif teacher.is_served and teacher in plan.teachers and not is_trained:
            _, served = connected(teacher, config, folder)
            wanted = min(config.distill.top_k, chat.tokenizer.vocab_size)
            if served.top_k < wanted and plan.table.divergence is not Divergence.sampled:
                yield (
                    f"{teacher.key}: the server gives at most {served.top_k} tokens per position, so these are used in "
                    f"the place of distill.top_k={config.distill.top_k}; `vllm serve --max-logprobs` raises its limit"
                )


def _check_model(teacher: Teacher, config: Config, folder: str, chat: Chat) -> None:
    """The KL is taken id by id, so both must have the same tokens, and end an answer with the same one."""
    where = f"{teacher.key}={teacher.path}"
    with _named(teacher.key):
        models.check_weights(models.given(str(teacher.path), config.model), config.model)
        own = local_teacher(teacher.path, config.model) or folder
        context = models.model_context(own, config.model)
        differs = None if own == folder else models.vocabulary_difference(own, folder, config.model, any_padding=True)
        if not differs and models.load_chat(own, config.model).end_id != chat.end_id:
            differs = "its chat template ends an answer with another token than the student's"
    if differs:
        raise ModelError(f"{where}: {differs}; leave {teacher.key} out to use the original model")
    if context < (needed := models.model_context(folder, config.model)):
        raise ModelError(
            f"{where}: reads at most {context} tokens, and the student {needed}; set model.context={context}"
        )


@contextmanager
def _named(key: str) -> Iterator[None]:
    try:
        yield
    except ModelError as error:
        raise ModelError(str(error).replace("model.path", key)) from error
