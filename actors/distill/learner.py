"""The learners: Ray Train workers, each a rank of DeepSpeed, for which the rest of the system is a data loader.

```
for step in steps:
    batch = pipeline.next_batch(step, rank)     waits until the step is sampled and scored
    batch = score_with_base(batch)              with teacher.place=learner, which has it sampled alone
    losses = runner.step(...)                   the weighted losses of all streams, one DeepSpeed update
    weights = publisher.publish(step + 1)       all ranks: the new weights, by sync.backend
    pipeline.publish(weights, metrics)          rank 0; frees slots, offers the weights to rollout actors
    checkpoint now and then                     and when an interrupted pipeline gives no batch
```

On a restart of the worker group (Ray Train does it) the loop starts again from the last checkpoint, and rank 0 tells
the pipeline to start over from there.
"""

import logging
import math
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Any

import numpy as np
import ray
import torch

from actors.distill.base_teacher import score_with_base
from actors.distill.checkpoint import Checkpoints
from actors.distill.evaluations import Decision
from actors.distill.first_step import FirstStep
from actors.distill.learner_task import LearnerTask, TableRefs
from actors.distill.learner_turns import LearnerTurns
from actors.distill.metrics import Clock
from actors.distill.model_export import export_model, write_shards
from actors.distill.probes import DriftMeter, is_probed_later, make_probe, may_share_prompts, probed_versions
from actors.distill.ranks import Ranks
from actors.distill.step_runner import OutOfRoom, StepRunner
from actors.distill.student_engine import bind_device, make_engine
from actors.engine.weight_sync import Publisher, WeightVersion
from actors.engine.weights import adapter_tensors
from actors.runtime.cluster import here, log_to_file, on_node, samples_in_bursts, starting_threads, use_threads
from actors.runtime.remote import ActorLost, DataLost, Hung, across_restarts, root_cause, timeout_of, waited
from raft_ray import models
from raft_ray.config import Keep, Response
from raft_ray.distill.balancers import make_balancer
from raft_ray.distill.brake import STATE_KEYS, Brake
from raft_ray.distill.learned_rows import LearnedRows
from raft_ray.distill.order import Phase, SampleId, balanced_shards
from raft_ray.distill.rate import BATCHES, general_pairs, measure_rate, probe_batches, wanted_effect
from raft_ray.distill.step import StepLosses, learning_rate
from raft_ray.distill.student import MicroBatch, Student
from raft_ray.distill.trajectory import SampleInfo
from raft_ray.errors import RaftError, first_line
from raft_ray.models.adapters import adapter_files
from raft_ray.models.prefix_tree import tree_depth
from raft_ray.models.prompts import EncodedRow, EncodedRows, row_in_epoch
from raft_ray.planning.learner_memory import PACKED_BYTES
from raft_ray.system.announce import announce
from raft_ray.system.timeline import note, timed

PATIENCE = 1.5
"""A rank's timeout for calls to the pipeline actor, as a multiple of `learner.timeout`."""
BACKGROUND_BYTES = 2**28
"""Checkpoints above this size are signed and uploaded in the background while training continues."""
MAX_NONFINITE_STEPS = 3
"""Training fails after this many consecutive steps with non-finite gradients."""


class Interrupted(Exception):
    """Training was interrupted. Raised on all ranks together, once they have written their checkpoint."""


def train_loop(arguments: dict[str, Any]) -> None:
    """Trains the student on one learner rank.

    Ray Train calls it in each worker, and again after a restart. `arguments["task"]` is the `LearnerTask` with the
    plan, data and checkpoint location.
    """
    task: LearnerTask = arguments["task"]
    context = ray.train.get_context()
    log_to_file(Path(task.run_dir), f"learner-{context.get_world_rank()}")
    timeout = task.plan.learner.timeout
    if across_restarts(task.pipeline.stopped.remote, timeout):
        return
    try:
        bind_device()
        rank = Rank(task, context.get_world_rank(), context.get_world_size())
        with suppress(Interrupted), rank.awaiting_checkpoint():
            rank.run()
    except Exception as error:
        cause = root_cause(error)
        # Lost actors, lost objects and I/O errors may be transient. Raising them lets Ray Train restart the workers.
        passes = cause is error and (isinstance(cause, ActorLost | DataLost) or isinstance(cause.__cause__, OSError))
        if passes or not isinstance(cause, RaftError):
            logging.exception("the rank fails")
            raise
        # An actor, a task or this rank has refused something: starting the learners again would not mend it. The driver
        # asks for the cause.
        logging.exception("the run stops")
        across_restarts(partial(task.pipeline.stop.remote, str(cause)), timeout)
        if context.get_world_size() > 1:
            # Other ranks may wait for this one in a collective. Ray Train ends them, and the next group sees `stopped`.
            raise


class Rank:
    """One data-parallel learner rank, with its DeepSpeed engine and the training loop."""

    @timed("starts the learner")
    def __init__(self, task: LearnerTask, rank: int, ranks: int) -> None:
        plan = task.plan
        self.task, self.plan = task, plan
        self.rank, self.world_size = rank, ranks
        self.name = f"learner-{rank}"
        self.table: EncodedRows = ray.get(TableRefs(*task.table).rows, timeout=plan.learner.timeout)
        self.balancer = make_balancer(plan.objective)
        self.brake = Brake(plan.objective.max_drift)
        # Validation chooses the end of a training that has it.
        self.learned = LearnedRows(task.order, plan.learner.learned_at, may_end=not plan.validation.every)
        use_threads(plan.learner.threads)
        if (plan.places_learners_first or plan.takes_turns or plan.shares_gpus) and rank == 0:
            # vLLM engines on a shared GPU must start before any rank loads its model. Other ranks wait for this one.
            self._call(task.pipeline.prepare.remote(task.table, task.step))
        self.checkpoints = Checkpoints(task, self._call(task.pipeline.checkpoint_key.remote()))
        # Seeds dropout. Restoring a checkpoint replaces the random states.
        torch.manual_seed(np.random.SeedSequence([plan.seed, rank]).generate_state(1)[0].item())
        self.turns = LearnerTurns(plan, rank, lambda phase: self._call(task.pipeline.pass_turn.remote(phase)))
        checked = rank == 0 and not self._call(task.pipeline.has_begun.remote())
        with starting_threads(plan.learner.threads) if plan.needs_teacher else nullcontext():
            bases = ray.get(task.bases, timeout=plan.learner.timeout) if task.bases else None
            self.deepspeed_engine = make_engine(
                plan,
                task.folder,
                universal=self.checkpoints.universal,
                checked=checked,
                bases=bases,
                notify=self._notify,
            )
        self.student: Student = self.deepspeed_engine.module
        self.device = self.deepspeed_engine.device
        self.ranks = Ranks(ranks, self.device)
        self.runner = StepRunner(
            self.deepspeed_engine,
            plan,
            task.folder,
            share_prompt=task.order.stream.scored and self._may_share(),
            ranks=self.ranks,
            notify=self._notify,
            max_room=self._call(task.pipeline.room_limit.remote()),
        )
        self.trained = task.trained
        """The provenance that is saved with the model, updated by each evaluation."""
        pairs = self._call(task.pipeline.known_base.remote()) if plan.validation.every else None
        # Must precede `restore`, while the DeepSpeed engine still has the original weights.
        self.drift = DriftMeter(self.deepspeed_engine, plan, pairs) if pairs else None
        self.probes_left = probed_versions(plan)
        self.nonfinite_steps = 0
        """The number of consecutive steps skipped for non-finite gradients."""
        self.publisher = Publisher(
            plan,
            self.student.model,
            rank,
            lambda version: self._call(task.pipeline.hold.remote(version)),
        )

    def run(self) -> None:
        """Trains from the last checkpoint or the original model to the last step or an early stop, and exports the
        model.

        Raises:
            Interrupted: if the run is interrupted.
        """
        learner, steps = replace(self.plan.learner, lr=self._peak_rate()), self.task.order.steps
        start = self._begin()
        done, ends = start, self._evaluate(start) or self._has_learned_all(start)
        clock, saved = Clock(torch.get_device_module(self.device).synchronize), monotonic()
        note(f"begins step {start}")
        for step in range(start, steps):
            if ends:
                break
            with self.turns.of_engines(self.deepspeed_engine, Phase.sampling):
                batch = self._next_batch(step)
            batch = self._unless_interrupted(batch, step)
            clock.lap("wait")
            if self.plan.learners_score:
                announce(self.name, "scoring", step)
                batch = score_with_base(
                    self.deepspeed_engine,
                    self.plan,
                    self.table,
                    batch,
                    self.ranks.max,
                    tree_depth(self.student.model),
                )
                self._call(self.task.pipeline.scored.remote(step, self.rank, [info for info, _ in batch]))
                clock.lap("teacher")

            resting = self.learned.resting(step)
            rows = self._unsampled(step, resting)
            rows += [(self._row(info.sample_id), sample) for info, sample in batch if info.sample_id not in resting]
            lr = learning_rate(learner, step, steps) * self.brake.lr_factor
            lr *= self.learned.lr_factor(step)
            for group in self.deepspeed_engine.optimizer.param_groups:
                group["lr"] = lr
            announce(self.name, "forward", step)
            self.student.answer_nats = {} if learner.learned_at else None
            with self._remembering_room():
                losses, batches = self.runner.step(
                    rows,
                    self.balancer,
                    resting=Counter(map(self.task.order.stream_of, resting)),
                    on_losses=partial(announce, self.name, "backward", step),
                    on_gradients=partial(clock.lap, "forward_backward"),
                )
            self.learned.update(step, self._answer_nats(step))
            clock.lap("optimizer")
            if (notice := self.brake.update(losses.drift)) and self.rank == 0:
                self._call(partial(self.task.pipeline.notice.remote, notice))

            weights = self._weights(step + 1)
            metrics = self._metrics(losses, batches) | {"lr": lr}
            if learner.learned_at:
                metrics["resting"] = resting
            self._check_update(step, metrics["grad_norm"])
            if self.nonfinite_steps:
                metrics["grad_norm"] = None  # JSON has no infinity.
            clock.lap("sync")
            metrics["seconds"] = clock.step_done()
            if self.rank == 0:
                self._call(self.task.pipeline.publish.remote(weights, metrics))

            # After publishing: a death in between repeats the step, and the records lose no line. Rollouts go on.
            done, ends = step + 1, self._evaluate(step + 1) or self._has_learned_all(step + 1)
            clock.skip()
            self.checkpoints.wait(0)
            is_last = ends or step + 1 == steps
            if is_last or self._checkpoint_due(step + 1, monotonic() - saved):
                is_large = self.task.checkpoint_bytes > BACKGROUND_BYTES
                self._save(step + 1, in_background=is_large, is_last=is_last)
                saved = monotonic()
                clock.lap("checkpoint")
        if self.plan.validation.keep is not Keep.best:
            self._export(done, str(Path(self.task.run_dir) / "model"))
        self.checkpoints.finish()
        if self.plan.validation.keep is Keep.best and self.rank == 0:
            self._call(partial(self.task.pipeline.adopt.remote, self.trained))

    @contextmanager
    def awaiting_checkpoint(self) -> Iterator[None]:
        """Waits for a checkpoint that is still on its way if the block fails, so that the next start can use it."""
        try:
            yield
        except Exception:
            with suppress(Exception):
                self.checkpoints.wait(self.task.checkpoint_grace)
            raise

    def _unless_interrupted[T](self, answer: T | None, step: int) -> T:
        """Returns `answer`, or saves a checkpoint and raises `Interrupted` if it is None on any rank.

        The ranks must agree, since some may have asked the pipeline before the interrupt.
        """
        if self.ranks.max(int(answer is None)) or answer is None:
            self._save(step)
            raise Interrupted
        return answer

    def _save(self, step: int, *, in_background: bool = False, is_last: bool = False) -> None:
        """Saves a checkpoint, which keeps the states of the balancer and of the brake together."""
        averages, learned = self.balancer.state_dict() | self.brake.state_dict(), self.learned.state_dict()
        self.checkpoints.save(
            self.deepspeed_engine, step, averages, in_background=in_background, is_last=is_last, learned=learned
        )

    def _has_learned_all(self, done: int) -> bool:
        """Returns whether the training ends early after `done` steps, and then notes why in the model's provenance."""
        if not self.learned.last_step <= done < self.task.order.steps:
            return False
        why = f"all rows were learned after {self.learned.learned_after} steps (learner.learned_at)"
        self.trained = replace(self.trained, weights_of=done, why=why)
        return True

    def _answer_nats(self, step: int) -> dict[SampleId, float]:
        """Returns the negative log-likelihood of each answer that any rank has trained in `step`, if that is needed."""
        if not (watched := self.learned.watched(step)):
            return {}
        own = self.student.answer_nats or {}
        indices = [self.table.wording(each.row, each.epoch) for each in watched]
        sums = self.ranks.sum([float(own.get(index, 0.0)) for index in indices])
        ranks = self.ranks.sum([float(index in own) for index in indices])
        return {each: total / count for each, total, count in zip(watched, sums, ranks, strict=True) if count}

    def _checkpoint_due(self, step: int, seconds: float) -> bool:
        """Returns whether to save a checkpoint now. All ranks agree, although their `seconds` since the last one
        differ.
        """
        every, minutes = self.plan.learner.checkpoint_every, self.plan.learner.checkpoint_minutes
        return bool((every and step % every == 0) or (minutes and self.ranks.max(int(seconds >= 60 * minutes))))

    @timed("finds the learning rate")
    def _peak_rate(self) -> float:
        """Returns the peak learning rate. The first learners measure it, while they have the original weights."""
        learner, pipeline = self.plan.learner, self.task.pipeline
        if not learner.measure_lr or self.plan.table.lacks_answers:  # It is measured on the cross-entropy.
            return learner.lr
        if stored := self._call(partial(pipeline.stored_rate.remote)):
            return stored

        def report(done: int, rate: float | None = None) -> None:
            if self.rank == 0:
                self._call(partial(pipeline.measures_rate.remote, done, BATCHES, rate))

        general = general_pairs(models.load_chat(self.task.folder, self.plan.model))
        probe = FirstStep(self.deepspeed_engine, general, learner.planned_tokens)
        effect = wanted_effect(self.task.order.steps, is_damped=self.plan.objective.damping_rank > 0)
        rate = measure_rate(probe, probe_batches(self.table), guess=learner.lr, effect=effect, progress=report)
        del probe
        torch.cuda.empty_cache()  # Other processes may share the GPU that held the probe's copies.
        report(BATCHES, rate)
        return rate

    def _begin(self) -> int:
        """Restores the last checkpoint, if any, starts the pipeline at its step, and returns that step.

        Weights are published even at step 0: a vLLM engine that survived a restart may hold later ones.
        """
        state = self.checkpoints.restore(self.deepspeed_engine)
        averages = state.balancer if state else {}
        self.brake.load_state_dict(averages)
        self.learned.load_state_dict(state.learned if state else {})
        of_balancer = {key: value for key, value in averages.items() if key not in STATE_KEYS}
        # If the kind of balancer has changed (`run.allow_changes`), the new one starts from scratch.
        if of_balancer.keys() == self.balancer.state_dict().keys():
            self.balancer.load_state_dict(of_balancer)
        step = state.step if state else 0
        weights = self._with_probe(self.publisher.offer(step)) if self.plan.uses_engines else WeightVersion(step)
        if self.rank == 0:
            self._call(self.task.pipeline.begin.remote(weights, self.task.table))
        torch.distributed.barrier()
        return step

    def _with_probe(self, weights: WeightVersion) -> WeightVersion:
        return replace(weights, probe=make_probe(self.deepspeed_engine, self.plan.model, self.task.folder, self.table))

    def _next_batch(self, step: int) -> list[tuple[SampleInfo, Any]] | None:
        """Fetches this rank's samples for `step`, or returns None on an interrupt. Lost samples are generated again."""
        while (batch := self._call(self.task.pipeline.next_batch.remote(step, self.rank, self.world_size))) is not None:
            # Rows of a rollout batch have one reference where nobody has scored them yet.
            found = self._fetch(list({ref for _, ref in batch}))
            if not (lost := [info.sample_id for info, ref in batch if ref not in found]):
                return [(info, found[ref]) for info, ref in batch]
            self._call(self.task.pipeline.regenerate.remote(step, lost))
        return None

    def _fetch(self, refs: list[Any]) -> dict[Any, Any]:
        """Fetches Ray objects in one call and returns them by reference, omitting lost ones."""
        try:
            return dict(zip(refs, self._call(refs), strict=True))
        except ray.exceptions.OwnerDiedError:
            # The pipeline is gone, and with it every reference: a matter for a restart.
            raise
        except ray.exceptions.ObjectLostError:
            found: dict[Any, Any] = {}
        for ref in refs:
            with suppress(ray.exceptions.ObjectLostError):
                found[ref] = self._call(ref)
        return found

    def _row(self, sample_id: SampleId) -> EncodedRow:
        return row_in_epoch(self.table, sample_id.row, sample_id.epoch)

    def _unsampled(self, step: int, resting: set[SampleId]) -> list[tuple[EncodedRow, Any]]:
        """Returns this rank's training examples for `step` that have only a cross-entropy loss, and are not `resting`.

        Each comes as `(example, None)`, since it has no teacher-scored response. Ranks get similar token counts.
        """
        order = self.task.order
        unscored = (each for each in order.batch_of(step) if not order.stream_of(each).scored)
        rows = [self._row(each) for each in unscored if each not in resting]
        shards = balanced_shards([len(row.prompt) + len(row.answer) for row in rows], self.world_size)
        return [(rows[i], None) for i in shards[self.rank]]

    @contextmanager
    def _remembering_room(self) -> Iterator[None]:
        """Tells the pipeline if the learners must start again in smaller pieces."""
        try:
            yield
        except OutOfRoom as error:
            self._call(partial(self.task.pipeline.limit_room.remote, error.room))
            raise

    def _notify(self, text: str) -> None:
        """Tells the user about a fallback of this rank."""
        self._call(partial(self.task.pipeline.notice.remote, text, self.name))

    def _weights(self, version: int) -> WeightVersion:
        """Publishes the weights if rollouts or an evaluation need them; otherwise returns only the version number."""
        steps = self.task.order.steps
        if self.plan.needs_rollouts and version < steps and self._is_needed(version):
            weights = self._publish(version)
        elif self.plan.evaluates(version, steps):
            weights = self.publisher.offer(version)
        else:
            return WeightVersion(version)
        step = version + self.plan.sync.max_staleness
        skips = [step % stream.every > 0 for stream in self.plan.streams if stream.response is Response.sampled]
        # No vLLM engine loads the version of a step that skips all sampled streams.
        if (self.probes_left or is_probed_later(self.plan.sync, version)) and not (skips and all(skips)):
            weights = self._with_probe(weights)
            self.probes_left = max(0, self.probes_left - 1)
            if self.publisher.push and weights.packed is None and weights.probe:
                self.publisher.push.compare(weights.probe)
        return weights

    def _is_needed(self, version: int) -> bool:
        """Returns whether a rollout actor may load `version`. All ranks decide alike."""
        if not samples_in_bursts(self.plan):
            return True
        is_needed = self.rank == 0 and self._call(self.task.pipeline.needs_weights.remote(version))
        return bool(self.ranks.max(int(is_needed)))

    def _publish(self, version: int) -> WeightVersion:
        try:
            return self.publisher.publish(version)
        except Exception as error:
            if self.task.may_fall_back and self.publisher.push is not None and version == self.task.step + 1:
                # Ends the training at once. Each restart would wait for the same failure.
                raise RaftError(f"the first push failed: {first_line(error)}") from None
            raise

    def _metrics(self, losses: StepLosses, batches: list[MicroBatch]) -> dict[str, Any]:
        counts = sum(batch.tokens for batch in batches), sum(batch.input_ids.numel() for batch in batches)
        tokens, input_tokens = self.ranks.sum([float(count) for count in counts])
        others: dict[str, float | None] = {}
        for stream in self.plan.streams[1:]:
            own = losses.by_stream.get(stream.name)
            if stream.cross_entropy:
                others[f"{stream.name}_ce"] = own.cross_entropy if own else None
            if stream.scored:
                others[f"{stream.name}_kl"] = own.kl if own else None
            if stream.measures_drift:
                others["drift"] = losses.drift
        return {
            "loss": losses.loss,
            "sft_loss": losses.sft,
            "kl_loss": losses.kl,
            "lambda": losses.weight,
            "ce_kl_ratio": losses.ce_kl_ratio,
            "student_mass": losses.topk_mass,
            "tokens": int(tokens),
            "input_tokens": int(input_tokens),
            "grad_norm": float(self.deepspeed_engine.get_global_grad_norm()),
            "temperature": self.plan.objective.temperature if self.plan.needs_teacher else None,
            **others,
        }

    def _check_update(self, step: int, grad_norm: float) -> None:
        """Warns about a step skipped for non-finite gradients, which the losses would not reveal.

        Raises:
            RaftError: after `MAX_NONFINITE_STEPS` such steps in a row.
        """
        self.nonfinite_steps = 0 if math.isfinite(grad_norm) else self.nonfinite_steps + 1
        if self.nonfinite_steps == MAX_NONFINITE_STEPS:
            raise RaftError(
                f"the gradients of {MAX_NONFINITE_STEPS} steps in a row, up to step {step}, are not finite, "
                "so that nothing is learned; lower learner.lr or, where it begins so, start a new run with another "
                "model.dtype"
            )
        if self.nonfinite_steps and self.rank == 0:
            text = f"step {step} has changed nothing: its gradients are not finite"
            self._call(partial(self.task.pipeline.notice.remote, text))

    def _evaluate(self, version: int) -> bool:
        """Waits for the evaluation of `version`, if one is due, and saves the weights if they are the best so far.

        Returns:
            Whether training should stop early.
        """
        pipeline = self.task.pipeline
        if not self.plan.evaluates(version, self.task.order.steps):
            return False
        with self.turns.of_engines(self.deepspeed_engine, Phase.evaluating):
            answered = (self.plan.takes_turns or self.drift is None) and self._wait_for_answers(version)
        self._unless_interrupted(answered, version)
        if self.drift is None:  # This is the evaluation of the original model.
            self.drift = DriftMeter(self.deepspeed_engine, self.plan, self._call(pipeline.known_base.remote()))
        drift = self.drift.measure()
        validation = TableRefs(*self.task.table).validation
        gold = ray.get(validation, timeout=self.plan.learner.timeout).gold if validation else []
        loss = self.drift.answer_loss(gold) if gold else None
        self._unless_interrupted(self._wait_for_answers(version), version)
        reported = None if self.rank else drift
        decision: Decision = self._call(pipeline.evaluated.remote(version, self.rank, reported, loss))
        self.trained = replace(self.trained, weights_of=decision.weights_of, why=decision.why)
        if decision.keeps is not None:
            self._export(version, decision.keeps)
            self.checkpoints.finish()  # Each checkpoint keeps the model that was the best at its step.
            if self.rank == 0:
                self._call(partial(pipeline.prune.remote, version, self.task.storage.steps()))
        return decision.stops

    def _wait_for_answers(self, version: int) -> bool | None:
        while (answered := self._call(self.task.pipeline.answered.remote(version, self.rank))) is False:
            pass
        return answered

    @timed("exports the model")
    def _export(self, version: int, target: str) -> None:
        """Writes the current model to `target` on the run folder's node.

        The weights travel through the object store, which drops them when this process ends, so the call waits.
        """
        adapter = None
        place = {"num_cpus": 0, **on_node(self.task.node)}
        original = self.plan.model, self.task.folder
        # Not longer than the other ranks wait.
        finish = partial(self._call, what="the export of the model", patience=1)
        # An adapter on a quantised base is merged into the original weights where these are read.
        shards = () if self.plan.trains_on_quantised else self.publisher.shards(version)
        # Without a GPU, the training itself takes the host's memory.
        room = 2 * PACKED_BYTES if self.plan.learner.num_gpus else 0
        last, count = write_shards(*original, shards, target, place, finish, room)
        if self.plan.learner.lora.rank:
            tensors = dict(adapter_tensors(self.student.model, self.plan.learner.zero_stage))
            if self.rank == 0:
                base = models.resolve(models.split(self.task.folder)[0], self.plan.model)
                adapter = adapter_files(self.student.model, tensors, base)
        if self.rank == 0:
            task: Any = export_model.options(**place)
            finish(task.remote(*original, last or WeightVersion(version), target, self.trained, adapter, count))
        torch.distributed.barrier()

    def _may_share(self) -> bool:
        may, notice = may_share_prompts(
            self.deepspeed_engine, self.plan, self.table, lambda error: self.ranks.sum([error])[0] / self.world_size
        )
        if notice and self.rank == 0:
            self._call(partial(self.task.pipeline.notice.remote, notice))
        return may

    def _call(self, ref: Any, what: str = "the pipeline actor", patience: float = PATIENCE) -> Any:
        """Waits for a remote call and returns its value. Raises `Hung` on a timeout.

        Args:
            ref: an object reference, or a `partial` that makes a call which may be repeated after a pipeline restart.
            what: the callee's name in the error message.
            patience: the timeout as a multiple of `learner.timeout`. Above 1, the pipeline's own timeout comes first,
                and its message says more.
        """
        limit = timeout_of(self.plan, "learner") * patience
        try:
            return across_restarts(ref, limit) if isinstance(ref, partial) else ray.get(ref, timeout=limit)
        except ray.exceptions.GetTimeoutError as error:
            raise Hung(f"{self.name} on {here()}: {what} has not answered for {waited(limit)}") from error
