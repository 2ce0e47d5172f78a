"""The training plan, which is all that the learners, the pipeline, the rollout actors and the teacher know of a run.

    Config ── plan_training ──> TrainingPlan: streams, objective, validation, and the sections of the roles

The roles follow from the streams. A teacher starts if a stream is scored, and engines start if a stream is sampled or
the training is validated.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from raft_ray.config.common import Keep, ModelConfig
from raft_ray.config.method import Balance, Loss, StreamConfig
from raft_ray.config.streams import DOMAIN, REHEARSED, Response, Stream
from raft_ray.config.training import (
    LearnerConfig,
    LoraBase,
    RolloutConfig,
    SyncAdapter,
    SyncBackend,
    SyncConfig,
    TeacherConfig,
    TeacherPlace,
)

if TYPE_CHECKING:
    from raft_ray.config import Config

OWN_PREFIX = "own_"
"""Precedes the name of a user's stream, whose file and metrics then cannot replace those of the run."""
_LOOPBACK_URL = re.compile(r"(?i)https?://(?:[^/]*@)?(?:localhost|127\.[\d.]+|0\.0\.0\.0|\[::1?\])(?:[:/#]|$)")


def is_url(name: str | None) -> bool:
    """Returns whether a teacher's name is the address of a server."""
    return name is not None and name.lower().startswith(("http://", "https://"))


@dataclass(frozen=True)
class Teacher:
    """Names a frozen model that scores responses."""

    path: str | None = None
    """A model's folder or name, or a server's URL. None is the original model."""
    api_key_env: str | None = None
    key: str = field(default="teacher.path", compare=False)
    """The config key that names it, for messages."""

    @property
    def is_served(self) -> bool:
        return is_url(self.path)

    @property
    def is_served_here(self) -> bool:
        """Whether its server has an address of this machine alone."""
        return bool(self.path and _LOOPBACK_URL.match(self.path))


@dataclass(frozen=True, kw_only=True)
class Objective:
    """The settings of the losses that all streams share. Section `distill` has their meanings."""

    loss: Loss | str
    temperature: float
    top_k: int
    balance: Balance
    fixed_lambda: float
    ema_beta: float
    ema_lag: bool
    max_lambda: float | None
    max_drift: float | None
    """The drift of the rehearsed rows above which the learning rate falls."""
    damping_rank: int


@dataclass(frozen=True, kw_only=True)
class ValidationPlan:
    """Says when a training is validated, and which weights it keeps. Section `eval` has the meanings."""

    every: int
    keep: Keep
    max_drift: float | None
    patience: int | None


@dataclass(frozen=True, kw_only=True)
class TrainingPlan:
    """Describes one training: its streams, its losses, and the resources of the roles that compute them."""

    streams: tuple[Stream, ...]
    """The streams that are on, beginning with the user's table."""
    objective: Objective
    validation: ValidationPlan
    seed: int
    model: ModelConfig
    learner: LearnerConfig
    rollout: RolloutConfig
    teacher: TeacherConfig
    sync: SyncConfig
    longest_row: int
    """The most tokens of a row's prompt and answer together."""
    longest_rollout: int
    """The most tokens that a model may write for a prompt of any stream."""
    waits_for_nodes: bool
    """A role without room waits for an autoscaler."""
    domain_teachers: Mapping[str, Teacher | None] = field(default_factory=dict)
    """The own teacher of each of `data.domains`, or None for a domain that has the run's."""

    def teacher_of(self, stream: str = DOMAIN, domain: str = "") -> Teacher:
        """Returns the teacher of a stream's examples, or of the table's rows that belong to `domain`."""
        if any(each.holds_to_original for each in self.streams if each.name == stream):
            return Teacher()
        own = self.domain_teachers.get(domain) if stream == DOMAIN else None
        return own or Teacher(self.teacher.path, self.teacher.api_key_env)

    @property
    def teachers(self) -> list[Teacher]:
        """The distinct teachers of all scored streams, beginning with the table's."""
        scored = (stream.name for stream in self.streams if stream.scored)
        return list(
            dict.fromkeys(self.teacher_of(name, each) for name in scored for each in self.domain_teachers or [""])
        )

    @property
    def table(self) -> Stream:
        """The stream of the user's table."""
        return self.streams[0]

    @property
    def uses_distillation(self) -> bool:
        """Whether the table's rows have a KL loss against a teacher, and not only cross-entropy."""
        return self.table.scored

    @property
    def shows_reference(self) -> bool:
        """Whether the teacher reads a row's answer before it scores a response."""
        return self.table.scored and self.table.teacher_reads_answer

    @property
    def needs_teacher(self) -> bool:
        """Whether a teacher scores the responses of any stream."""
        return any(stream.scored for stream in self.streams)

    @property
    def needs_rollouts(self) -> bool:
        """Whether rollout actors sample the responses of any stream."""
        return any(stream.response is Response.sampled for stream in self.streams)

    @property
    def uses_teachers(self) -> bool:
        """Whether the run starts separate Ray actors for the teacher model."""
        return self.needs_teacher and self.teacher.place is TeacherPlace.own

    @property
    def learners_score(self) -> bool:
        """Whether the training workers also act as the teacher, by turning their LoRA adapter off."""
        return self.needs_teacher and self.teacher.place is TeacherPlace.learner

    @property
    def uses_given_trajectories(self) -> bool:
        """Whether the teacher scores stored answers instead of sampled responses."""
        return self.needs_teacher and not self.needs_rollouts

    @property
    def uses_engines(self) -> bool:
        """Whether training needs inference engines with the latest weights, to sample responses or to validate."""
        return self.validation.every > 0 or self.needs_rollouts

    @property
    def takes_turns(self) -> bool:
        """Whether rollout engines sleep while learners train, and vice versa."""
        return self.uses_engines and self.rollout.sleep_mode

    @property
    def has_one_rollout_actor(self) -> bool:
        """Whether a single rollout actor samples all responses, and no autoscaling adds others."""
        return self.needs_rollouts and self.rollout.actors == 1 and self.rollout.max_actors is None

    @property
    def merges_steps(self) -> bool:
        """Whether a single rollout actor may sample the responses for several training steps in one call."""
        return self.sync.max_staleness > 0 and self.rollout.batch_rows is None and not self.sync.in_flight

    @property
    def shares_gpus(self) -> bool:
        """Whether rollout engines share their GPUs with other roles."""
        return self.uses_engines and 0 < self.rollout.num_gpus < 1

    @property
    def places_learners_first(self) -> bool:
        """Engines and teachers start once the learners have their places. They would otherwise leave no GPU that a
        learner fits on, or scatter the learners over the nodes."""
        return self.learner.num_gpus > 0 or self.learner.num_workers > 1

    @property
    def max_colocated_rollouts(self) -> int:
        """The number of rollout actors that fit into the GPU shares which the training workers leave free."""
        return self.learner.num_workers * int(round((1 - self.learner.num_gpus) / (self.rollout.num_gpus or 1), 6))

    @property
    def swaps_adapters(self) -> bool:
        """Whether rollout engines keep the base weights and receive only adapter updates."""
        return self.uses_engines and self.sync.adapter is SyncAdapter.hot

    @property
    def trains_adapter(self) -> bool:
        """Whether the original weights stay frozen in the learners, beneath a LoRA adapter or a damped update."""
        return self.learner.lora.rank > 0 or self.objective.damping_rank > 0

    @property
    def sends_factors(self) -> bool:
        """Whether rollout actors read the frozen weights from the model's files, and receive only an adapter's factors
        to merge into them."""
        is_pulled = self.sync.fallback.backend is SyncBackend.object_store and not self.swaps_adapters
        is_sum = self.trains_adapter and not (self.learner.lora.dora or self.trains_on_quantised)
        return self.uses_engines and is_pulled and is_sum

    @property
    def keeps_files_mapped(self) -> bool:
        """Whether the learners compute on a CPU with whole frozen weights, which they map from the model's files."""
        learner = self.learner
        return self.trains_adapter and not (learner.num_gpus or learner.zero_stage == 3 or self.trains_on_quantised)

    @property
    def trains_on_quantised(self) -> bool:
        """Whether learners train an adapter on a quantised base. The exported model is not quantised."""
        return self.learner.lora.rank > 0 and self.learner.lora.base is not LoraBase.full

    def evaluates(self, step: int, steps: int) -> bool:
        """Returns whether training pauses to evaluate the model after `step` of its `steps` optimizer steps."""
        return self.validation.every > 0 and (step % self.validation.every == 0 or step == steps)


def plan_training(config: Config, streams: Sequence[Stream] = ()) -> TrainingPlan:
    """Derives the plan of a training from its config.

    Args:
        streams: the streams that have examples, once those are written. By default, all that `config` turns on.
    """
    distill, asked, learner = config.distill, config.eval, copy(config.learner)
    learner.lora = copy(learner.lora)
    streams = streams or [stream for stream in configured_streams(config).values() if stream.rows]
    rehearsed = distill.rehearsal.max_new_tokens if distill.rehearsal.rows else 0
    return TrainingPlan(
        streams=tuple(streams),
        objective=Objective(
            loss=distill.loss,
            temperature=distill.temperature,
            top_k=distill.top_k,
            balance=Balance.fixed if streams[0].lacks_answers else distill.balance,
            fixed_lambda=distill.fixed_lambda,
            ema_beta=distill.ema_beta,
            ema_lag=distill.ema_lag,
            max_lambda=distill.max_lambda,
            max_drift=distill.rehearsal.max_drift if any(stream.measures_drift for stream in streams) else None,
            damping_rank=distill.damping.rank,
        ),
        validation=ValidationPlan(
            every=asked.every, keep=asked.keep, max_drift=asked.max_drift, patience=asked.patience
        ),
        seed=config.run.seed,
        model=copy(config.model),
        learner=learner,
        rollout=copy(config.rollout),
        teacher=copy(config.teacher),
        sync=copy(config.sync),
        longest_row=config.data.max_prompt + config.data.max_answer,
        longest_rollout=max(config.rollout.max_new_tokens, rehearsed, *(stream.max_new_tokens for stream in streams)),
        waits_for_nodes=config.run.wait_for_nodes,
        domain_teachers={
            name: Teacher(domain.teacher, domain.api_key_env, f"data.domains.{name}.teacher")
            if domain.teacher
            else None
            for name, domain in config.data.domains.items()
        },
    )


def configured_streams(config: Config) -> dict[str, Stream]:
    """Returns every stream that `config` describes by its name, in the order in which their rows are numbered.

    Those that are off have no rows.
    """
    distill = config.distill
    table, rehearsal = _table(config), _rehearsal(config)
    own = [_own_stream(name, stream) for name, stream in distill.streams.items()]
    # These two do not start a teacher by themselves. Without one, they hold the student by the cross-entropy.
    has_teacher = any(stream.rows and stream.scored for stream in (table, rehearsal, *own))
    held = Response.stored if has_teacher else Response.none
    neighbours = Stream(
        name="neighbours", rows=distill.neighbours.rows, response=held, front_load=distill.neighbours.front_load
    ).holding(distill.neighbours.weight)
    earlier = Stream(
        name="earlier",
        rows=distill.earlier_rows if config.run.earlier else 0,
        # A teacher that is named is the first run's base, which does not know these rows.
        response=Response.none if config.run.earlier and config.teacher.path else held,
        stressed=True,
    ).holding(1.0)
    pool = Stream(name="pool", rows=distill.pool.rows, cross_entropy=distill.pool.weight)
    if not config.run.earlier:  # Otherwise `teacher.path` is the first run's base.
        rehearsal, neighbours = (replace(stream, holds_to_original=True) for stream in (rehearsal, neighbours))
    return {stream.name: stream for stream in (table, rehearsal, neighbours, earlier, pool, *own)}


def _table(config: Config) -> Stream:
    distill = config.distill
    stream = replace(distill.method.spec.table, rows=config.learner.global_batch_size)
    if not stream.scored or (distill.balance is Balance.fixed and distill.fixed_lambda == 0):
        return replace(stream, response=Response.none)
    stream = replace(stream, divergence=distill.divergence, tail_bucket=distill.tail_bucket)
    if distill.off_policy:
        return replace(stream, response=Response.stored)
    return replace(stream, max_new_tokens=config.rollout.max_new_tokens)


def _rehearsal(config: Config) -> Stream:
    rehearsal = config.distill.rehearsal
    stream = replace(REHEARSED, rows=rehearsal.rows, every=rehearsal.every, front_load=rehearsal.front_load)
    if config.uses_replay:
        stream = replace(stream, response=Response.none, measures_drift=False)
    elif not config.keeps_answers:
        stream = replace(stream, response=Response.sampled, max_new_tokens=rehearsal.max_new_tokens)
    return stream.holding(rehearsal.weight * rehearsal.every)


def _own_stream(name: str, own: StreamConfig) -> Stream:
    return Stream(
        name=f"{OWN_PREFIX}{name}",
        rows=own.rows,
        response=own.response,
        max_new_tokens=own.max_new_tokens if own.response is Response.sampled else 0,
        cross_entropy=own.cross_entropy,
        kl=own.kl,
        teaches=own.cross_entropy > 0 if own.teaches is None else own.teaches,
    )
