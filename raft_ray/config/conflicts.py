"""Finds keys that rule each other out. Each group of rules yields a message for every rule that is broken.

In a message `$learner.lr` stands for `learner.lr=5e-06`, with the value that the config has, and `$reset` for the way
back to the default of the key that the message begins with.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from operator import attrgetter

from raft_ray.config import (
    BestBy,
    Config,
    Divergence,
    DomainMetric,
    Dtype,
    Keep,
    Offload,
    Optimizer,
    RehearsalKind,
    ShowReference,
    SyncBackend,
)
from raft_ray.config.keys import assigned
from raft_ray.config.library_options import reserved_options
from raft_ray.config.training_plan import is_url
from raft_ray.system.hub import has_ending

LARGEST_ADAPTER = 512
"""vLLM's largest `max_lora_rank`."""
_DEFAULTS = Config()
_GIVEN = "where trajectories are given (distill.off_policy, distill.rehearsal.kind=replay_kl)"


def conflicts(config: Config) -> Iterator[str]:
    """Yields an error message for each combination of incompatible settings, naming the keys and the fix."""
    config = replace(config, sync=config.sync.fallback)  # `auto` chooses only what the other keys allow.
    for rules in (
        _evaluations,
        _data,
        _learners,
        _adapters,
        _answers,
        _teachers,
        _domains,
        _protections,
        _own_streams,
        _engines,
        reserved_options,
    ):
        for message in rules(config):
            if "$reset" in message:
                key = message.partition(":")[0].removeprefix("$")
                default = attrgetter(key)(_DEFAULTS)
                message = message.replace("$reset", f"set {assigned(key, default)}")
            yield re.sub(r"\$([\w.]+\w)", lambda match: assigned(match[1], attrgetter(match[1])(config)), message)


def _is_set(config: Config, key: str) -> bool:
    """Returns whether a key has another value than its default."""
    return bool(attrgetter(key)(config) != attrgetter(key)(_DEFAULTS))


def _data(config: Config) -> Iterator[str]:
    """Yields conflicts in the settings for files, Ray, stage 1 and evaluation questions."""
    run, data, refine = config.run, config.data, config.refine
    validation = config.eval.validation
    trained = list(filter(has_ending, data.sources))  # Other sources have splits.
    if not run.dir:
        yield "run.dir is empty; name a folder for the run"
    if "://" in run.dir:
        yield "$run.dir: takes a folder; checkpoints alone go to a URI, with run.storage"
    if run.storage == "":
        yield "run.storage is empty; name a folder or URI, or set run.storage=null for the run folder"
    if run.local_cpus is not None and run.ray_address is not None:
        yield "run.local_cpus is for a local Ray, run.ray_address joins a cluster; leave one of them out"
    if set(data.test_sources) & set(trained):
        yield "$data.test: these are the training rows; name other questions, or $reset"
    if _is_set(config, "eval.validation") and validation in trained:
        yield "$eval.validation: these are the training rows; name other questions, or $reset"
    if validation in data.test_sources:
        yield "$eval.validation: these are the test questions, which must not choose a model; name others, or $reset"
    if _is_set(config, "data.columns.answer") and data.columns.answer == data.columns.prompt:
        yield "$data.columns.answer: data.columns.prompt is the same; name another, or $reset"
    if (
        _is_set(config, "eval.domain_metric")
        and config.eval.domain_metric is DomainMetric.entailment
        and config.eval.entailment_model is None
    ):
        yield "$eval.domain_metric: needs an NLI model; name one in eval.entailment_model, or $reset"
    if _is_set(config, "refine.max_workers") and (refine.max_workers or 0) < refine.workers:
        yield "$refine.max_workers: below $refine.workers; raise it, or $reset"


def _evaluations(config: Config) -> Iterator[str]:
    """Yields conflicts in the settings that depend on evaluation during training."""
    asked = config.eval
    if not asked.every:
        nothing = "nothing is evaluated while a method trains; set eval.every to a number of steps, or $reset"
        for key in ("validation", "keep", "max_drift", "patience"):
            if _is_set(config, f"eval.{key}"):
                yield f"$eval.{key}: {nothing}"
        return
    generated = (DomainMetric.auto, DomainMetric.contains, DomainMetric.exact, DomainMetric.entailment)
    if _is_set(config, "eval.max_drift") and asked.keep is Keep.last and asked.patience is None:
        yield "$eval.max_drift: decides nothing; set eval.keep=best or eval.patience, or $reset"
    if asked.best_by is BestBy.accuracy and asked.domain_metric not in generated:
        yield (
            "$eval.domain_metric: is not taken while a method trains ($eval.every); set "
            "eval.domain_metric=contains or exact, or eval.every=0"
        )


def _learners(config: Config) -> Iterator[str]:
    """Yields conflicts among the learners' batch, step, rank, optimizer, offload and kernel settings."""
    learner, stage, adamw = config.learner, config.learner.zero_stage, config.learner.optimizer is Optimizer.adamw
    states, weights, inputs = (each in learner.offload for each in Offload)
    rows, ranks, no_gpus = learner.global_batch_size, learner.num_workers, learner.num_gpus == 0
    if rows % ranks > 0:
        yield f"$learner.global_batch_size: not divisible by $learner.num_workers; {rows + ranks - rows % ranks} is"
    if ranks > 1 and 0 < learner.num_gpus <= 0.5:
        yield (
            "$learner.num_gpus: ranks ($learner.num_workers) would share a GPU, and NCCL needs one of its own for "
            "each; set learner.num_gpus=0.6, or learner.num_workers=1"
        )
    if learner.max_steps is not None and learner.warmup_steps >= learner.max_steps:
        yield "$learner.warmup_steps: the warm-up would never end within $learner.max_steps; lower it"
    if learner.optimizer is Optimizer.paged and no_gpus:
        yield "$learner.optimizer: pages a GPU's memory, and $learner.num_gpus; set learner.optimizer=adamw"
    if learner.liger and no_gpus:
        yield "$learner.liger: its kernels are for GPUs, and $learner.num_gpus; set learner.liger=false"
    if states and (not adamw):
        yield (
            "$learner.offload: the CPU cannot run $learner.optimizer; set learner.optimizer=adamw, or "
            "leave optimizer out"
        )
    if weights and stage < 3:
        yield "$learner.offload: ranks have whole weights at $learner.zero_stage; set it to 3"
    if states and stage < 2:
        yield "$learner.offload: $learner.zero_stage keeps all gradients on the GPU as well; set learner.zero_stage=2"
    if inputs and not learner.may_checkpoint:
        yield "$learner.offload: would offload each layer's weights too; set learner.gradient_checkpointing=true"
    if weights and (not states):
        yield "$learner.offload: weights lie in host memory only where their optimizer does; add optimizer"


def _adapters(config: Config) -> Iterator[str]:
    """Yields conflicts in the LoRA settings and with `teacher.place=learner`, which needs an adapter."""
    lora, sharded = config.learner.lora, config.learner.zero_stage == 3
    no_adapter = "$learner.lora.rank trains the weights themselves; set learner.lora.rank=16, or $reset"
    for key in ("alpha", "dropout", "target_modules", "rslora", "dora", "base"):
        if _is_set(config, f"learner.lora.{key}") and lora.rank == 0:
            yield f"$learner.lora.{key}: {no_adapter}"
    if _is_set(config, "learner.lora.dora") and sharded:
        yield (
            "$learner.lora.dora: takes norms of whole weights, which ranks at $learner.zero_stage do not have; "
            "set learner.zero_stage=2, or $reset"
        )
    if _is_set(config, "learner.lora.base") and lora.dora:
        yield (
            "$learner.lora.base: the norms of DoRA would be those of rounded weights; set "
            "learner.lora.dora=false, or $reset"
        )
    if _is_set(config, "learner.lora.base") and sharded:
        yield (
            "$learner.lora.base: $learner.zero_stage cannot shard quantised weights; set learner.zero_stage=2, or "
            "$reset"
        )
    if config.plan.learners_score:
        yield from _learners_as_teacher(config)


def _learners_as_teacher(config: Config) -> Iterator[str]:
    """Yields a message for each setting that is impossible or pointless with `teacher.place=learner`."""
    if _is_set(config, "teacher.place") and not config.plan.trains_adapter:
        yield (
            "$teacher.place: without an adapter ($learner.lora.rank) training changes the weights that the "
            "teacher needs; set learner.lora.rank=16, or $reset"
        )
    if _is_set(config, "teacher.place") and config.model.dtype is Dtype.float16:
        yield (
            "$teacher.place: learners compute a float16 model in bfloat16, and so would the teacher; set "
            "model.dtype=bfloat16, or $reset"
        )
    if _is_set(config, "teacher.path") and config.teacher.path != config.model.path:
        yield (
            "$teacher.path: with $teacher.place the teacher is the student's own base; set teacher.place=own, or $reset"
        )
    for key in ("actors", "max_restarts"):
        if _is_set(config, f"teacher.{key}"):
            yield f"$teacher.{key}: with $teacher.place there are no teacher actors; set teacher.place=own, or $reset"


def _answers(config: Config) -> Iterator[str]:
    """Yields conflicts among the distillation, rehearsal and teacher settings."""
    distill, rehearsal, uses_distillation = config.distill, config.distill.rehearsal, config.plan.uses_distillation
    rehearses, replays, kind = rehearsal.rows > 0, config.uses_replay, rehearsal.kind
    original = None if config.model.adapter else config.model.path
    if config.holds_to_first_base:
        original = config.teacher.path
    is_blind = distill.method.spec.has_plain_teacher or config.teacher.reference is ShowReference.context
    if distill.off_policy and not (uses_distillation and is_blind):
        yield (
            "$distill.off_policy: needs a teacher that does not see the answer which it scores (distill.method=opd, or "
            "teacher.reference=context), not $distill.method; leave it out"
        )
    if rehearses and (not rehearsal.prompts):
        yield 'distill.rehearsal.prompts is empty; set it to "self", or name a file or data set with prompts'
    if rehearsal.count < rehearsal.rows:
        yield (
            "$distill.rehearsal.count: a step would take some prompts twice ($distill.rehearsal.rows); raise it, "
            "or lower distill.rehearsal.rows"
        )
    if replays and uses_distillation:
        yield (
            "$distill.rehearsal.kind: is for methods without rollouts, not $distill.method; set "
            "distill.rehearsal.kind=rollout, or distill.method=sft"
        )
    if _is_set(config, "distill.rehearsal.kind") and rehearses and config.model.thinking:
        yield (
            "$distill.rehearsal.kind: keeps answers without what the model thinks before them ($model.thinking), "
            "and the student would unlearn to think; $reset, or model.thinking=false"
        )
    if rehearses and distill.off_policy and (kind is RehearsalKind.rollout):
        yield (
            "$distill.rehearsal.kind: off-policy distillation ($distill.off_policy) requires given answers; set "
            "distill.rehearsal.kind=replay_kl"
        )
    if _is_set(config, "teacher.reference_dropout") and config.teacher.path not in (None, original):
        yield (
            "$teacher.reference_dropout: another teacher ($teacher.path) cannot read the student's prompt in "
            "place of its own; leave teacher.path out, or $reset"
        )


def _teachers(config: Config) -> Iterator[str]:
    """Yields conflicts among the teachers, their engine and the divergence."""
    distill, teacher, plan = config.distill, config.teacher, config.plan
    is_sampled = plan.table.divergence is Divergence.sampled
    if is_sampled and distill.off_policy:
        yield "$distill.divergence: needs sampled responses ($distill.off_policy); set distill.divergence=reverse"
    if is_sampled and distill.tail_bucket:
        yield "$distill.tail_bucket: $distill.divergence has no top K to leave a tail; $reset"
    if is_sampled and plan.learners_score:
        yield "$distill.divergence: needs teacher actors ($teacher.place); set teacher.place=own"
    if _is_set(config, "teacher.engine") and plan.learners_score:
        yield "$teacher.engine: needs teacher actors ($teacher.place); set teacher.place=own, or $reset"
    if _is_set(config, "teacher.engine") and is_url(teacher.path):
        yield "$teacher.engine: a server has its own engine ($teacher.path); $reset"
    if teacher.api_key_env and not is_url(teacher.path):
        yield "$teacher.api_key_env: is the key of a server; name its URL in teacher.path, or $reset"
    if is_url(teacher.path) and config.run.earlier:
        yield "$teacher.path: with $run.earlier it names the first run's base, which is no server; $reset"


def _domains(config: Config) -> Iterator[str]:
    """Yields an error message for each entry of `data.domains` that cannot be trained with the others."""
    domains = config.data.domains
    for name, domain in domains.items():
        key = f"data.domains.{name}"
        if not domain.train:
            yield f"{key}.train is missing; name the domain's training rows"
        if domain.teacher and config.plan.learners_score:
            yield f"{key}.teacher: needs teacher actors ($teacher.place); set teacher.place=own"
        if domain.teacher and config.teacher.reference_dropout:
            yield f"{key}.teacher: cannot read the student's prompt; set teacher.reference_dropout=0"
        if domain.api_key_env and not is_url(domain.teacher):
            yield f"{key}.api_key_env: is the key of a server; name its URL in {key}.teacher, or leave it out"
    shares = [domain.share for domain in domains.values() if domain.share]
    total = round(sum(shares), 2)
    if shares and len(shares) == len(domains) and not 0.99 <= total <= 1.01:
        yield f"data.domains: their shares add up to {total:g}; make that 1, or leave one share out"
    if len(shares) < len(domains) and total >= 1:
        yield f"data.domains: the shares add up to {total:g}, which leaves no room for the other domains; lower them"
    if shares and len(domains) > config.learner.global_batch_size:
        yield f"$learner.global_batch_size: a step needs a row of each of the {len(domains)} domains; raise it"


def _protections(config: Config) -> Iterator[str]:
    """Yields an error message for each setting that conflicts with damping, neighbours or the pool."""
    distill = config.distill
    if distill.damping.rank and not distill.rehearsal.rows:
        yield "$distill.damping.rank: protects the text that is rehearsed; set distill.rehearsal.rows=4, or $reset"
    if distill.damping.rank and config.learner.lora.dora:
        yield "$distill.damping.rank: cannot damp the norms that DoRA trains; set learner.lora.dora=false, or $reset"
    if distill.pool.rows and not distill.rewordings:
        yield "$distill.pool.rows: is labelled by the rows' messages; set distill.rewordings=24, or $reset"
    if distill.pool.rows and config.model.thinking:
        yield "$distill.pool.rows: its answers lack the model's thinking ($model.thinking); $reset"
    if distill.neighbours.rows and not distill.rehearsal.rows:
        yield "$distill.neighbours.rows: are an addition to rehearsal; set distill.rehearsal.rows=4, or $reset"
    if distill.neighbours.rows and config.model.thinking:
        yield "$distill.neighbours.rows: their stored answers lack the model's thinking ($model.thinking); $reset"


def _own_streams(config: Config) -> Iterator[str]:
    """Yields an error message for each stream of `distill.streams` that lacks its examples or its loss."""
    for name, stream in config.distill.streams.items():
        key = f"distill.streams.{name}"
        if stream.examples is None:
            yield f"{key}.examples is missing; name the function that writes them, as in my_module:name"
        if not (stream.cross_entropy or stream.kl):
            yield f"{key}: has no loss; set {key}.cross_entropy=1, {key}.kl=1, or both"


def _engines(config: Config) -> Iterator[str]:
    """Yields conflicts in the rollout and weight sync settings.

    NCCL refuses two members on one GPU, IPC works on one GPU only.
    """
    if not config.plan.needs_teacher and not config.eval.every:
        return
    rollout, distill, lora, backend = config.rollout, config.distill, config.learner.lora, config.sync.backend
    own_rows = sum(stream.rows for stream in distill.streams.values() if stream.kl)
    rows = {
        "$learner.global_batch_size": config.learner.global_batch_size if config.plan.uses_distillation else 0,
        "$distill.rehearsal.rows": distill.rehearsal.rows,
        "$distill.neighbours.rows": distill.neighbours.rows,
        f"the {own_rows} of distill.streams": own_rows,
    }
    of_a_step = " + ".join(key for key, count in rows.items() if count)
    least, most = rollout.min_actors or 0, rollout.max_actors or 0
    gpus = {"learner.num_gpus": config.learner.num_gpus, "rollout.num_gpus": rollout.num_gpus}
    pushes, staleness, turns = (
        backend is not SyncBackend.object_store,
        config.sync.max_staleness,
        config.plan.takes_turns,
    )
    colocated = config.plan.max_colocated_rollouts
    if rollout.tensor_parallel > max(1, rollout.num_gpus):
        yield f"$rollout.tensor_parallel: needs as many GPUs per actor; set rollout.num_gpus={rollout.tensor_parallel}"
    if least > 0 and most == 0:
        yield "rollout.max_actors is missing: rollout.min_actors is set, and each needs the other"
    if most > 0 and least == 0:
        yield "rollout.min_actors is missing: rollout.max_actors is set, and each needs the other"
    if least > 0 and (not least <= rollout.actors <= most):
        yield "$rollout.actors: must lie between $rollout.min_actors and $rollout.max_actors"
    if config.plan.needs_teacher and (rollout.batch_rows or 0) > sum(rows.values()):
        yield f"$rollout.batch_rows: a step has no more than {of_a_step} rows; lower it"
    if _is_set(config, "rollout.sleep_mode") and turns and staleness > 0:
        yield "$rollout.sleep_mode: $sync.max_staleness has engines write while learners train; set it to 0, or $reset"
    if _is_set(config, "rollout.sleep_mode") and turns and pushes:
        yield (
            "$rollout.sleep_mode: $sync.backend pushes weights into engines that are awake; set "
            "sync.backend=object_store, or $reset"
        )
    if _is_set(config, "rollout.sleep_mode") and turns and most > 0:
        yield "$rollout.sleep_mode: engines cannot come and go ($rollout.max_actors); leave that out, or $reset"
    for key in ("adapter", "in_flight", "backend"):
        if _is_set(config, f"sync.{key}") and not config.plan.uses_engines:
            yield f"$sync.{key}: no engine takes up weights {_GIVEN}; $reset"
    if _is_set(config, "sync.adapter") and lora.rank == 0:
        yield "$sync.adapter: $learner.lora.rank has no adapter; set learner.lora.rank=16, or $reset"
    if _is_set(config, "sync.adapter") and lora.dora:
        yield "$sync.adapter: vLLM serves no DoRA adapter apart from its base; set learner.lora.dora=false, or $reset"
    if _is_set(config, "sync.adapter") and lora.rank > LARGEST_ADAPTER:
        yield (
            f"$sync.adapter: vLLM serves adapters up to rank {LARGEST_ADAPTER}, not $learner.lora.rank; lower "
            "that, or $reset"
        )
    if _is_set(config, "sync.adapter") and pushes:
        yield "$sync.adapter: $sync.backend pushes whole weights; leave that out, or $reset"
    if _is_set(config, "sync.adapter") and config.model.dtype is Dtype.float32 and rollout.num_gpus > 0:
        yield (
            "$sync.adapter: on GPUs vLLM serves no adapter of $model.dtype; set model.dtype=bfloat16 (float16 "
            "before Ampere), or $reset"
        )
    if _is_set(config, "sync.in_flight") and staleness == 0:
        yield "$sync.in_flight: needs sync.max_staleness of 1 or more, not $sync.max_staleness; raise it, or $reset"
    if _is_set(config, "sync.in_flight") and pushes:
        yield "$sync.in_flight: needs sync.backend=object_store, not $sync.backend; leave that out, or $reset"
    for key, count in gpus.items():
        if _is_set(config, "sync.backend") and count == 0:
            yield f"$sync.backend: needs GPUs, but ${key}; give the role GPUs, or $reset"
    for key, count in gpus.items():
        if backend is SyncBackend.nccl and count < 1:
            yield (
                f"$sync.backend: ${key} is a shared GPU, and NCCL needs one of its own for each member; set "
                f"{key}=1, or sync.backend=ipc"
            )
    if backend is SyncBackend.ipc and sum(gpus.values()) > 1:
        yield (
            "$sync.backend: $learner.num_gpus and $rollout.num_gpus do not fit on one GPU, which engine and "
            "learner must share; lower them, or set sync.backend=nccl"
        )
    if _is_set(config, "sync.backend") and backend is SyncBackend.ipc and max(rollout.actors, most) > colocated:
        yield (
            f"$sync.backend: every rollout actor must be on a learner's GPU, and {colocated} have room there; lower "
            "rollout.actors and max_actors, or $reset"
        )
