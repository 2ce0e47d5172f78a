"""Keys that rule each other out: tables of messages, each with whether a config earns it.

In a message `$learner.lr` stands for `learner.lr=5e-06`, with the value that the config has, and `$reset` for the way
back to the default of the key that the message begins with. At its default a key earns no such message.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from operator import attrgetter

from raft_ray.config import (
    Balance,
    Config,
    DomainMetric,
    Dtype,
    Keep,
    Method,
    Offload,
    Optimizer,
    RehearsalKind,
    SyncBackend,
    Turns,
)
from raft_ray.config.keys import assigned
from raft_ray.hub import has_ending

LARGEST_ADAPTER = 512
"""vLLM's largest `max_lora_rank`."""
_GIVEN = "where trajectories are given (distill.off_policy, distill.rehearsal.kind=replay_kl)"


def conflicts(config: Config) -> Iterator[str]:
    """The messages that `config` earns."""
    config = replace(config, sync=config.sync.fallback)  # `auto` chooses only what the other keys allow.
    for table in (_evaluations, _data, _learners, _adapters, _answers, _engines):
        for message in (message for message, earned in table(config).items() if earned):
            if "$reset" in message:
                key = message.partition(":")[0].removeprefix("$")
                default = attrgetter(key)(Config())
                if attrgetter(key)(config) == default:
                    continue
                message = message.replace("$reset", f"set {assigned(key, default)}")
            yield re.sub(r"\$([\w.]+\w)", lambda match: assigned(match[1], attrgetter(match[1])(config)), message)


def _data(config: Config) -> Mapping[str, bool]:
    """Files, Ray, stage 1 and the evaluation's questions."""
    run, data, refine = config.run, config.data, config.refine
    validation, shots = config.eval.validation, config.eval.mmlu_shots
    trained = list(filter(has_ending, data.sources))  # Other sources have splits.
    distinct = bool(shots) and min(shots) >= 0 and len(set(shots)) == len(shots)
    return {
        "run.dir is empty; name a folder for the run": not run.dir,
        "$run.dir: takes a folder; checkpoints alone go to a URI, with run.storage": "://" in run.dir,
        "run.storage is empty; name a folder or URI, or set run.storage=null for the run folder": run.storage == "",
        "run.local_cpus is for a local Ray, run.ray_address joins a cluster; leave one of them out": (
            run.local_cpus is not None and run.ray_address is not None
        ),
        "$data.test: these are the training rows; name other questions, or $reset": data.test in trained,
        "$eval.validation: these are the training rows; name other questions, or $reset": validation in trained,
        "$eval.validation: these are the test questions, which must not choose a model; name others, or $reset": (
            validation == data.test
        ),
        "$data.reader: reads only the last turn of a chat; set data.reader=2, or data.turns=last": (
            data.reader == 1 and data.turns is Turns.all
        ),
        "$data.columns.answer: data.columns.prompt is the same; name another, or $reset": (
            data.columns.answer == data.columns.prompt
        ),
        "$eval.domain_metric: needs an NLI model; name one in eval.entailment_model, or $reset": (
            config.eval.domain_metric is DomainMetric.entailment and config.eval.entailment_model is None
        ),
        "$refine.max_workers: below $refine.workers; raise it, or $reset": (refine.max_workers or 0) < refine.workers,
        f"eval.mmlu_shots={shots}: must be different numbers from 0 on, such as [0, 5]": (
            config.eval.enabled and config.eval.mmlu is not None and not distinct
        ),
    }


def _evaluations(config: Config) -> Mapping[str, bool]:
    """Evaluations while a method trains, and what rests on them."""
    asked = config.eval
    if not asked.every:
        nothing = "nothing is evaluated while a method trains; set eval.every to a number of steps, or $reset"
        return {f"$eval.{key}: {nothing}": True for key in ("validation", "keep", "max_drift", "patience")}
    generated = (DomainMetric.auto, DomainMetric.contains, DomainMetric.exact, DomainMetric.entailment)
    return {
        "$eval.max_drift: decides nothing; set eval.keep=best or eval.patience, or $reset": (
            asked.keep is Keep.last and asked.patience is None
        ),
        "$eval.domain_metric: is not taken while a method trains ($eval.every); set eval.domain_metric=contains or "
        "exact, or eval.every=0": asked.domain_metric not in generated,
    }


def _learners(config: Config) -> Mapping[str, bool]:
    """Batches, steps and ranks; optimizers, offloads and kernels."""
    learner, stage, adamw = config.learner, config.learner.zero_stage, config.learner.optimizer is Optimizer.adamw
    states, weights, inputs = (each in learner.offload for each in Offload)
    rows, ranks, no_gpus = learner.global_batch_size, learner.num_workers, learner.num_gpus == 0
    return {
        f"$learner.global_batch_size: not divisible by $learner.num_workers; {rows + ranks - rows % ranks} is": (
            rows % ranks > 0
        ),
        "$learner.num_gpus: ranks ($learner.num_workers) would share a GPU, and NCCL needs one of its own for each; "
        "set learner.num_gpus=0.6, or learner.num_workers=1": ranks > 1 and 0 < learner.num_gpus <= 0.5,
        "$learner.warmup_steps: the warm-up would never end within $learner.max_steps; lower it": (
            learner.max_steps is not None and learner.warmup_steps >= learner.max_steps
        ),
        "$learner.optimizer: pages a GPU's memory, and $learner.num_gpus; set learner.optimizer=adamw": (
            learner.optimizer is Optimizer.paged and no_gpus
        ),
        "$learner.liger: its kernels are for GPUs, and $learner.num_gpus; $reset": no_gpus,
        "$learner.offload: the CPU takes no steps of $learner.optimizer; set learner.optimizer=adamw, or leave "
        "optimizer out": states and not adamw,
        "$learner.offload: ranks have whole weights at $learner.zero_stage; set it to 3": weights and stage < 3,
        "$learner.offload: $learner.zero_stage keeps all gradients on the GPU as well; set learner.zero_stage=2": (
            states and stage < 2
        ),
        "$learner.offload: would take every layer's weights along; set learner.gradient_checkpointing=true": (
            inputs and not learner.gradient_checkpointing
        ),
        "$learner.offload: weights lie in host memory only where their optimizer does; add optimizer": (
            weights and not states
        ),
    }


def _adapters(config: Config) -> Mapping[str, bool]:
    """Adapters (`learner.lora`), and learners as the teacher, which need one."""
    lora, sharded = config.learner.lora, config.learner.zero_stage == 3
    no_adapter = "$learner.lora.rank trains the weights themselves; set learner.lora.rank=16, or $reset"
    return {
        **{
            f"$learner.lora.{key}: {no_adapter}": lora.rank == 0
            for key in ("alpha", "dropout", "target_modules", "rslora", "dora", "base")
        },
        "$learner.lora.dora: takes norms of whole weights, which ranks at $learner.zero_stage do not have; set "
        "learner.zero_stage=2, or $reset": sharded,
        "$learner.lora.base: the norms of DoRA would be those of rounded weights; set learner.lora.dora=false, or "
        "$reset": lora.dora,
        "$learner.lora.base: $learner.zero_stage cannot take such weights apart; set learner.zero_stage=2, or $reset": (
            sharded
        ),
        "$distill.balance: would count the rounding of $learner.lora.base as drift, which the exported model does not "
        "have; set teacher.place=learner, or learner.lora.base=full": (
            config.distill.balance is Balance.budget and config.trains_on_quantised and config.uses_teachers
        ),
        **(_learners_as_teacher(config) if config.learners_score else {}),
    }


def _learners_as_teacher(config: Config) -> Mapping[str, bool]:
    """What learners cannot do for the teacher, or need not."""
    return {
        "$teacher.place: without an adapter ($learner.lora.rank) training changes the weights that the teacher needs; "
        "set learner.lora.rank=16, or $reset": config.learner.lora.rank == 0,
        "$teacher.place: learners compute a float16 model in bfloat16, and so would the teacher; set "
        "model.dtype=bfloat16, or $reset": config.model.dtype is Dtype.float16,
        "$teacher.path: with $teacher.place the teacher is the student's own base; set teacher.place=own, or $reset": (
            config.teacher.path != config.model.path
        ),
        **{
            f"$teacher.{key}: with $teacher.place there are no teacher actors; set teacher.place=own, or $reset": True
            for key in ("actors", "max_restarts")
        },
    }


def _answers(config: Config) -> Mapping[str, bool]:
    """Distillation and rehearsal: whose answers are learned from."""
    distill, rehearsal, uses_distillation = config.distill, config.distill.rehearsal, config.uses_distillation
    rehearses, replays, kind = rehearsal.rows > 0, config.uses_replay, rehearsal.kind
    original = None if config.model.adapter else config.model.path
    return {
        "$distill.off_policy: needs the teacher of distill.method=opd, which does not see the answer that it scores, "
        "not $distill.method; leave it out": distill.off_policy
        and not (uses_distillation and distill.method is Method.opd),
        "$distill.balance: its drift is that of rehearsal rows which a teacher scores; set distill.rehearsal.rows=4 "
        "(with distill.rehearsal.kind=rollout), or distill.balance=ema": (
            distill.balance is Balance.budget and (not rehearses or replays)
        ),
        "$learner.dropout: $distill.balance would count its noise as drift; set distill.balance=ema, or $reset": (
            distill.balance is Balance.budget
        ),
        'distill.rehearsal.prompts is empty; set it to "self", or name a file or data set with prompts': (
            rehearses and not rehearsal.prompts
        ),
        "$distill.rehearsal.count: a step would take some prompts twice ($distill.rehearsal.rows); raise it, or lower "
        "distill.rehearsal.rows": rehearsal.count < rehearsal.rows,
        "$distill.rehearsal.kind: is for methods without rollouts, not $distill.method; set "
        "distill.rehearsal.kind=rollout, or distill.method=sft": replays and uses_distillation,
        "$distill.rehearsal.kind: keeps answers without what the model thinks before them ($model.thinking), and the "
        "student would unlearn to think; $reset, or model.thinking=false": rehearses and config.model.thinking,
        "$distill.rehearsal.kind: answers to rows are sampled, and so must those to prompts be; $reset": (
            rehearses and uses_distillation and not distill.off_policy and not replays
        ),
        "$distill.rehearsal.kind: answers to rows are given ($distill.off_policy), and so must those to prompts be; "
        "set distill.rehearsal.kind=replay_kl": rehearses and distill.off_policy and kind is RehearsalKind.rollout,
        "$teacher.reference_dropout: another teacher ($teacher.path) cannot read the student's prompt in place of its "
        "own; leave teacher.path out, or $reset": config.teacher.path not in (None, original),
        "$teacher.path: the student would rehearse another model's answers ($distill.rehearsal.rows); set "
        "distill.rehearsal.rows=0, or $reset": rehearses and not replays and config.teacher.path != original,
    }


def _engines(config: Config) -> Mapping[str, bool]:
    """Rollout actors, and how they take up weights: NCCL refuses two members on one GPU, IPC works on one GPU only."""
    if not config.uses_rollouts and not config.eval.every:
        return {}
    rollout, distill, lora, backend = config.rollout, config.distill, config.learner.lora, config.sync.backend
    rows = {
        "$learner.global_batch_size": config.learner.global_batch_size if config.uses_distillation else 0,
        "$distill.rehearsal.rows": distill.rehearsal.rows,
    }
    of_a_step = " + ".join(key for key, count in rows.items() if count)
    least, most = rollout.min_actors or 0, rollout.max_actors or 0
    gpus = {"learner.num_gpus": config.learner.num_gpus, "rollout.num_gpus": rollout.num_gpus}
    pushes, staleness, turns = backend is not SyncBackend.object_store, config.sync.max_staleness, config.takes_turns
    beside = config.beside_learners
    return {
        f"$rollout.tensor_parallel: needs as many GPUs per actor; set rollout.num_gpus={rollout.tensor_parallel}": (
            rollout.tensor_parallel > max(1, rollout.num_gpus)
        ),
        "rollout.max_actors is missing: rollout.min_actors is set, and each needs the other": least > 0 and most == 0,
        "rollout.min_actors is missing: rollout.max_actors is set, and each needs the other": most > 0 and least == 0,
        "$rollout.actors: must lie between $rollout.min_actors and $rollout.max_actors": (
            least > 0 and not least <= rollout.actors <= most
        ),
        f"$rollout.batch_rows: a step has no more than {of_a_step} rows; lower it": (
            config.uses_rollouts and (rollout.batch_rows or 0) > sum(rows.values())
        ),
        "$rollout.sleep_mode: $sync.max_staleness has engines write while learners train; set it to 0, or $reset": (
            turns and staleness > 0
        ),
        "$rollout.sleep_mode: $sync.backend pushes weights into engines that are awake; set sync.backend=object_store, "
        "or $reset": turns and pushes,
        "$rollout.sleep_mode: engines cannot come and go ($rollout.max_actors); leave that out, or $reset": (
            turns and most > 0
        ),
        **{
            f"$sync.{key}: no engine takes up weights {_GIVEN}; $reset": not config.uses_engines
            for key in ("adapter", "in_flight", "backend")
        },
        "$sync.adapter: $learner.lora.rank has no adapter; set learner.lora.rank=16, or $reset": lora.rank == 0,
        "$sync.adapter: vLLM serves no DoRA adapter apart from its base; set learner.lora.dora=false, or $reset": (
            lora.dora
        ),
        f"$sync.adapter: vLLM serves adapters up to rank {LARGEST_ADAPTER}, not $learner.lora.rank; lower that, or "
        "$reset": lora.rank > LARGEST_ADAPTER,
        "$sync.adapter: $sync.backend pushes whole weights; leave that out, or $reset": pushes,
        "$sync.adapter: on GPUs vLLM serves no adapter of $model.dtype; set model.dtype=bfloat16 (float16 before "
        "Ampere), or $reset": (config.model.dtype is Dtype.float32 and rollout.num_gpus > 0),
        "$sync.in_flight: needs sync.max_staleness of 1 or more, not $sync.max_staleness; raise it, or $reset": (
            staleness == 0
        ),
        "$sync.in_flight: needs sync.backend=object_store, not $sync.backend; leave that out, or $reset": pushes,
        **{
            f"$sync.backend: needs GPUs, but ${key}; give the role GPUs, or $reset": count == 0
            for key, count in gpus.items()
        },
        **{
            f"$sync.backend: ${key} is a shared GPU, and NCCL needs one of its own for each member; set {key}=1, or "
            "sync.backend=ipc": backend is SyncBackend.nccl and count < 1
            for key, count in gpus.items()
        },
        "$sync.backend: $learner.num_gpus and $rollout.num_gpus do not fit on one GPU, which engine and learner must "
        "share; lower them, or set sync.backend=nccl": backend is SyncBackend.ipc and sum(gpus.values()) > 1,
        f"$sync.backend: every rollout actor must be on a learner's GPU, and {beside} have room there; lower "
        "rollout.actors and max_actors, or $reset": (backend is SyncBackend.ipc and max(rollout.actors, most) > beside),
    }
