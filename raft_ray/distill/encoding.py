"""Encodes training rows as the token ids that a method's student and teacher read."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial

from raft_ray import models
from raft_ray.config import Config, OnBadRow, Target
from raft_ray.data import BadRow, Row, RowTable
from raft_ray.distill.give_aways import give_away_tokens
from raft_ray.errors import DataError
from raft_ray.models.chat import Chat
from raft_ray.models.locations import local_teacher
from raft_ray.models.prompts import EncodedRow, EncodedRows, PromptEncoder, load_teacher_template
from raft_ray.models.token_cache import TokenCache


def make_encoder(config: Config, chat: Chat, domain: str = "") -> PromptEncoder:
    """The prompt encoder of a run's method: with the teacher template where the teacher reads the answer, and the chat
    template of a teacher that is another local model. `domain` names the rows' domain, which may have its own."""
    other = (
        local_teacher(config.plan.teacher_of(domain=domain).path, config.model)
        if config.plan.uses_distillation
        else None
    )
    teacher = models.load_chat(other, config.model) if other else None
    return PromptEncoder(
        chat,
        models.model_context(models.source(config.model), config.model),
        config.rollout.max_new_tokens if config.plan.uses_distillation else 0,
        load_teacher_template(config.teacher) if config.distill.method.spec.table.teacher_reads_answer else None,
        config.teacher.on_long_reference,
        teacher,
        config.teacher.earlier_turns,
    )


def encode(
    config: Config, folder: str, rows: Iterable[Row], tokens: TokenCache | None = None
) -> tuple[EncodedRows, list[BadRow]]:
    """Encodes each row with the method's target answer and its teacher's prompt.

    A row that lacks the target keeps its gold answer; `raft_ray.checks.preflight.check_targets` reports such rows.

    Args:
        folder: the student's original model.
        tokens: the cached ids of rows that stage 1 has not changed.

    Returns:
        The encoded rows by index, and the rows that keep their gold answer under `data.on_bad_row=skip` because their
        rewrite or fused answer does not fit.

    Raises:
        DataError: if a row does not fit the context.
    """
    chat, target = models.load_chat(folder, config.model), config.target

    @cache
    def encoder_of(domain: str) -> Callable[..., EncodedRow]:
        encoder = make_encoder(config, chat, domain)
        return tokens.around(encoder) if tokens else encoder.row

    encoded, unfit = EncodedRows(), []
    if config.plan.shows_reference and config.teacher.mask_give_aways:
        encoded.give_aways = give_away_tokens(chat)
    for row in rows:
        answer, encode_row = target_answer(row, target), encoder_of(row.domain)
        try:
            try:
                found = encode_row(row.index, row.messages, answer or None, row.teacher_context)
            except DataError as error:
                if answer == row.answer:
                    raise
                if config.data.on_bad_row is OnBadRow.error:
                    raise DataError(
                        f"{error}; or train on its gold answer instead with data.on_bad_row=skip"
                    ) from error
                found = encode_row(row.index, row.messages, row.answer or None, row.teacher_context)
                said = f"{target.value} answer: {error}; trained on its gold answer"
                unfit.append(BadRow(row.line, row.unit, row.file, said))
        except DataError as error:
            raise DataError(f"data.train={config.data.train}: {row.where}: {error}") from error
        if config.distill.off_policy and config.plan.shows_reference and row.teacher_context:
            # The teacher scores stored responses in groups, and reads a passage once for all rows of a group.
            found = replace(found, response=tuple(found.answer))
        encoded.extend([found])
    return encoded, unfit


def encode_rewordings(
    config: Config,
    folder: str | Chat,
    rows: RowTable,
    rewordings: Mapping[int, list[str]],
    answers: Mapping[int, Mapping[str, str]] | None = None,
) -> Iterator[EncodedRow]:
    """Yields a tokenized training row for each paraphrased question in `rewordings` that fits the context.

    It keeps the index and the answer of its original row, unless `answers` has another answer for that index and
    question. `folder` is the original model's folder, or its chat template if that is loaded already.
    """
    chat = folder if isinstance(folder, Chat) else models.load_chat(folder, config.model)
    encoder_of = cache(partial(make_encoder, config, chat))
    for index, questions in rewordings.items():
        row = rows[index]
        for question in questions:
            messages = [*row.messages[:-1], {"role": "user", "content": question}]
            answer = (answers or {}).get(index, {}).get(question) or target_answer(row, config.target)
            with suppress(DataError):
                yield encoder_of(row.domain).row(index, messages, answer or None, row.teacher_context)


def target_answer(row: Row, target: Target) -> str:
    """Returns the row's answer for `target`, or its gold answer if it has no such answer yet."""
    return {Target.gold: None, Target.rewrite: row.rewrite, Target.fused: row.fused}[target] or row.answer
