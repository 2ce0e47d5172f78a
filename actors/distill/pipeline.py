"""The pipeline actor: joins rollout actors, teacher actors and learners, and keeps the records.

```
  order ──> Ledger ──> Flow: rollout actors, teachers ──> Ledger ──> next_batch, one per learner rank
               ▲                                                        waits for its shard │
               └──────────────── Ledger.done <──── publish(version) <───────────────────────┘
```

Who waits for whom: a learner rank waits in `next_batch` until its shard is scored (only sampled where the learners are
the teacher, `actors.distill.base_teacher`); the loops of `actors.distill.flow` wait for slots, freed by `publish`, and
mend what dies. What they cannot mend is the pipeline's error, and ends every wait.

Trajectories, targets and weights stay in the object store: this actor holds references, lengths and versions.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import ray

from actors.distill.actor_group import ActorGroup
from actors.distill.evaluations import Decision, Validation
from actors.distill.flow import Flow
from actors.distill.learner_task import TableRefs
from actors.distill.metrics import Gauges, Metrics
from actors.distill.storage import read_key
from actors.engine.weight_sync import WeightVersion
from actors.runtime import attach
from actors.runtime.cluster import log_to_file
from actors.runtime.remote import is_restarted
from raft_ray.config import SyncBackend, TrainingPlan
from raft_ray.distill.elastic import ElasticPolicy
from raft_ray.distill.order import Phase, RowOrder, SampleId
from raft_ray.distill.trajectory import SampleInfo
from raft_ray.errors import RaftError
from raft_ray.models.prompts import EncodedRows
from raft_ray.runs.measured_rate import read_rate, write_rate
from raft_ray.runs.records import RunRecords
from raft_ray.runs.trackers import Outcome, Trackers
from raft_ray.runs.trained import Trained
from raft_ray.system.announce import announce

if TYPE_CHECKING:
    from raft_ray.models.head import Pair
    from raft_ray.models.output_measures import Drift


class BeginAnewError(RuntimeError):
    """Makes the learners restart, because the pipeline actor was restarted or no rollout actor has weights. Not
    fatal."""


class PipelineActor:
    """Coordinates the rollout actors, teachers and learners of one training. Its async methods run concurrently.

    Args:
        make: `make(role, table, name)` creates an actor and returns its handle without waiting.
        trackers: opens the run's experiment trackers.
    """

    def __init__(
        self,
        plan: TrainingPlan,
        order: RowOrder,
        run_dir: str,
        make: Callable[[str, list[ray.ObjectRef], str], Any],
        trackers: Callable[[], Trackers] | None = None,
    ) -> None:
        log_to_file(Path(run_dir), "pipeline")
        announce("pipeline", "starting")
        self._plan = plan
        self._order = order
        self._sampled = order.scored()
        """The order of the rows that are sampled and scored; None for a method without rollouts."""
        self._trackers = trackers() if trackers else None
        self._records = RunRecords(run_dir, order, self._trackers)
        self._validation = Validation(plan, Path(run_dir), self._records, order.steps)
        self._make = make
        self._table = EncodedRows()
        rollout = plan.rollout
        self._elastic = ElasticPolicy(rollout.min_actors or rollout.actors, rollout.max_actors or rollout.actors)
        self._stopped: str | None = None
        self._run_dir = Path(run_dir)
        self._preparing = asyncio.Lock()
        self._metrics = Metrics(self._records)
        self._gauges = Gauges(self._run_dir)
        self._current_flow: Flow | None = None
        self._last_resize_time = 0.0
        """When the number of rollout actors was last changed, or the run began."""
        self._rate: dict[str, Any] | None = None
        """The progress of the learning rate's measurement, once it has begun."""
        self._room_limit = math.inf
        self._has_begun = is_restarted()
        self._cause = "the pipeline actor was lost" if self._has_begun else None

    async def prepare(self, table: list[ray.ObjectRef], step: int) -> None:
        """Starts the rollout and teacher actors once, unless they have no work from `step` on.

        Waits for vLLM engines that share GPUs to start. It is not part of the constructor, whose arguments may be lost
        by the time of a restart.

        Args:
            table: references to the encoded rows and to the validation set, if any.
        """
        async with self._preparing:  # The first callers may have died meanwhile, and their successors call again.
            if self._table:
                return
            announce("pipeline", "prepare", step)
            refs = TableRefs(*table)
            if refs.validation is not None:
                self._validation.questions = await refs.validation
            self._table = await refs.rows
            self._rollouts, self._teachers = (
                ActorGroup(role, self._plan, partial(self._make, role, table)) for role in ("rollout", "teacher")
            )
            works = step < self._order.steps or self._plan.validation.every > 0  # else the model is exported alone
            if works and self._plan.uses_engines:
                self._rollouts.fill(self._plan.rollout.actors)
            self._current_flow = self._new_flow(WeightVersion(0))
            if self._plan.shares_gpus:  # During start-up, vLLM counts other processes' GPU allocations as its own.
                await self._rollouts.started()
            if works and self._plan.uses_teachers:
                self._teachers.fill(self._plan.teacher.actors)

    # What the learners call.

    def checkpoint_key(self) -> bytes:
        """Returns the secret HMAC key with which the run's checkpoint files are signed and verified."""
        return read_key(self._run_dir)

    def stored_rate(self) -> float | None:
        """Returns the learning rate that earlier learners of this training have measured, if any."""
        return read_rate(self._run_dir)

    def measures_rate(self, done: int, total: int, rate: float | None) -> None:
        """Notes how many batches of the learning rate's measurement are done, and stores its result `rate`."""
        if rate:
            write_rate(self._run_dir, rate)
        self._rate = {"done": done, "total": total, "lr": rate}

    async def stop(self, error: str) -> None:
        """Ends the run with `error`. A learner calls it for a failure that a restart cannot fix."""
        self._stopped = self._stopped or error
        if self._current_flow is not None:
            self._current_flow.loops.fail(RaftError(error))

    def has_begun(self) -> bool:
        """Returns whether earlier learners of this training have started, and so have checked the model."""
        return self._has_begun

    def limit_room(self, room: float) -> None:
        """Notes that a step has run out of GPU memory, and that the next learners' passes may take `room` bytes."""
        self._room_limit = min(self._room_limit, room)

    def room_limit(self) -> float:
        """Returns the bytes that a learner's passes may take after the failures so far."""
        return self._room_limit

    def stopped(self) -> str | None:
        """Returns the message of the fatal error that a learner has reported, or None if there is none."""
        return self._stopped

    def learners_failed(self, cause: str) -> None:
        """Records why the learners failed, for the notice shown when they restart."""
        self._cause = cause

    async def begin(self, weights: WeightVersion, table: list[ray.ObjectRef]) -> None:
        """Starts or restarts the pipeline at step `weights.version`, dropping all work in flight.

        Args:
            weights: the learners' weights, packed if the method has rollout actors.
            table: as for `prepare`. A restarted pipeline actor gets its rows from here.
        """
        step = weights.version
        announce("pipeline", "begin", step)
        await self.prepare(table, step)
        async with self._preparing:
            await self._flow.loops.end()
            # In a thread, since it may outlast this actor's health-check timeout.
            await asyncio.to_thread(self._records.rewind, step)
        if error := self._rollouts.error or self._teachers.error:  # It came while no learner was there to hear of it.
            raise error
        if self._has_begun:
            start = f"the checkpoint of step {step}" if step else "step 0 (see learner.checkpoint_minutes)"
            self.notice(f"{self._cause or 'an actor was lost'}; the learners start again from {start}")
        self._has_begun, self._cause = True, None
        self._validation.begin()
        self._metrics.work.clear()
        self._last_resize_time = self._metrics.now()
        self._metrics.ranks.clear()
        self._current_flow = self._new_flow(weights)
        self._flow.evaluation = self._validation.evaluation_of(step)
        self._flow.start()
        if rollouts := attach.noted_scale(self._run_dir):  # Reapply a `scale` request made before this actor restarted.
            await self.scale(rollouts)

    async def pass_turn(self, phase: Phase) -> None:
        """Hands the shared GPUs over to `phase`, and waits until vLLM engines that had them are asleep.

        Learners must free the GPUs before they call it.
        """
        await self._flow.pass_turn(phase)

    def notice(self, text: str, who: str = "learner") -> None:
        """Tell the user something about the run: in its events, and on the driver's terminal."""
        self._records.notice(text, who)

    async def next_batch(self, step: int, rank: int, ranks: int) -> list[tuple[SampleInfo, Any]] | None:
        """Waits for the scored samples that `rank` trains on at `step`. Ranks get similar token counts.

        If the learners are the teacher, it waits only for sampling, and each reference points to the trajectories of
        the sample's rollout batch.

        Returns:
            Each sample's info and object reference, or None once the run is interrupted.

        Raises:
            RaftError: if the pipeline has stopped, or after `learner.timeout`.
        """

        def arrived() -> bool:
            try:
                return self._flow.interrupted or self._flow.ledger.shard(step, rank, ranks) is not None
            except RaftError as error:
                raise self._flow.loops.fail(RaftError(f"{error}; the last time: {self._flow.last_loss}")) from error

        self._metrics.rank_does(rank, f"waits for step {step}")
        if self._sampled and self._sampled.batch_of(step):
            await self._wait(arrived, f"the samples of step {step}", step)
        self._metrics.rank_does(rank, f"{'scores' if self._plan.learners_score else 'trains'} step {step}")
        return None if self._flow.interrupted else self._flow.ledger.shard(step, rank, ranks) or []

    def scored(self, step: int, rank: int, infos: list[SampleInfo]) -> None:
        """Records that `rank`, acting as its own teacher, has scored the samples `infos` of `step` and now trains."""
        self._flow.ledger.scored_by_learners |= {info.sample_id: info for info in infos}
        self._metrics.rank_does(rank, f"trains step {step}")

    async def regenerate(self, step: int, samples: list[SampleId]) -> None:
        """Requeues samples of `step` that were lost with their node. Call `next_batch` again afterwards."""
        logging.warning("samples of step %d are lost and made again: rows %s", step, [each.row for each in samples])
        self._flow.regenerate(step, samples)

    async def hold(self, version: int) -> dict[str, Any]:
        """Pauses the rollout actors so that the learners can send them the weights of step `version`.

        Returns their handles by name. They stay paused until `publish` is called.

        An actor that starts meanwhile is left out, and serves from the next push on.

        Raises:
            RaftError: if they are not idle within `learner.timeout`.
        """
        return await self._flow.hold(version)

    def needs_weights(self, version: int) -> bool:
        """Returns whether a rollout actor may load `version`. If not, the learners publish only its number."""
        return self._flow.needs_weights(version)

    async def publish(self, weights: WeightVersion, record: dict[str, Any]) -> None:
        """Records a finished optimizer step, and makes its new weights available to the rollout actors.

        The samples of that step, `weights.version - 1`, are released so that further prompts can be sampled.

        Args:
            weights: packed, unless no actor needs them or they were already pushed.
            record: the learner's part of the step's metrics.
        """
        announce("pipeline", "publish", weights.version)
        step = weights.version - 1
        self._metrics.learned(step, record["seconds"])
        record["seconds"] |= self._metrics.phases(step)
        quarantined = self._flow.ledger.quarantined_of(step)
        record["object_store_peak"] = self._flow.ledger.nbytes
        infos = self._flow.ledger.done(step)
        if self._plan.needs_rollouts:
            # All versions have one size, and those that no engine takes up are not packed.
            before = self._flow.published
            record["object_store_peak"] += before.nbytes + before.stored_bytes
            record["sync_bytes"] = before.nbytes
        line = self._records.add(step, infos, record, quarantined)
        self._flow.evaluation = self._validation.evaluation_of(weights.version)
        self._flow.publish(weights)
        self._metrics.step_done(line)
        self._gauges.set(line)
        self._tell_failures()
        if self._plan.needs_rollouts and infos:  # Between two steps that sample, all actors may look idle.
            await self._resize()

    def known_base(self) -> list[Pair] | None:
        """Returns the original model's (prompt ids, response ids) on general prompts, on which drift is measured.

        Returns None until the evaluation before the first step has generated them.
        """
        return self._validation.base_pairs()

    async def evaluated(self, version: int, rank: int, drift: Drift | None, loss: float | None = None) -> Decision:
        """Waits for the evaluation of `version`, and returns whether to keep the weights and whether to stop.

        Every rank calls it, and rank 0 passes the drift and any validation loss. Raises `RaftError` after
        `learner.timeout`.
        """
        while await self.answered(version, rank) is False:
            pass
        lines = self._validation.lines
        if drift is not None and version not in lines:
            self._validation.record(drift, loss)
            self._flow.loops.notify()
        await self._wait(lambda: version in lines, f"the evaluation of version {version}", version)
        self._metrics.rank_does(rank, f"goes on from version {version}")
        decision = self._validation.decision(version)
        if decision.stops and rank == 0:
            self.notice(
                f"training ends after step {version}: {self._plan.validation.patience} evaluations without a better one"
            )
        return decision

    def prune(self, version: int, checkpoints: list[int]) -> None:
        """Deletes earlier best models that none of the `checkpoints` needs, once the model of `version` is saved."""
        self._validation.prune(version, checkpoints)

    def adopt(self, trained: Trained) -> None:
        """Moves the best model to the run's `model/` folder. Raises `RaftError` if it is gone."""
        self._validation.adopt(trained)

    async def answered(self, version: int, rank: int) -> bool | None:
        """Waits for more answers in the evaluation of `version`. Callers poll, since all may outlast one call's
        timeout.

        Returns:
            Whether all questions are answered, or None if an interrupt leaves some unanswered.

        Raises:
            RaftError: if no answer arrives within `learner.timeout`.
        """
        self._metrics.rank_does(rank, f"waits for the evaluation of version {version}")
        left = partial(self._validation.unanswered, version)
        before = left()
        what = f"the evaluation of version {version}"
        await self._wait(lambda: left() < before or not left() or self._flow.interrupted, what, version)
        return None if left() and self._flow.interrupted else not left()

    async def _wait(self, condition: Callable[[], bool], what: str, step: int) -> None:
        """Waits on a learner's behalf until `condition`, which depends on the rollout actors' work for `step`, holds.

        Raises:
            BeginAnewError: if no rollout actor has the weights, since no further push would come.
        """

        def met() -> bool:
            if condition():
                return True
            if self._flow.stranded(step):
                raise BeginAnewError(
                    f"no rollout actor is left that holds version {self._flow.published.version}, and none can load "
                    "it; the learners begin anew, and give it to those that have started since"
                )
            return False

        await self._flow.loops.wait_for(met, lambda: what)

    # What the driver and the command line call.

    def progress(self) -> dict[str, Any]:
        """Returns the completed steps (if known), the total steps, the last metrics, any fatal error, and notices."""
        error = self._current_flow and self._current_flow.loops.error
        return {
            "step": self._current_flow.published.version if self._current_flow else None,
            "steps": self._order.steps,
            "seconds_left": self._seconds_left(),
            "last": self._records.last,
            "error": self._stopped or (str(error) if error else None),
            "notices": self._records.notices,
            "pid": os.getpid(),
            "measured_rate": self._rate,
            **self._validation.status(),
        }

    def _seconds_left(self) -> float | None:
        """Returns the time that the remaining steps take at the pace of the last ones, once that is known."""
        if self._current_flow is None:
            return None
        plan = self._plan
        step = self._metrics.seconds_per_step(plan.sync.max_staleness + 1, scores_once=plan.uses_given_trajectories)
        return None if step is None else step * (self._order.steps - self._flow.published.version)

    def status(self) -> dict[str, Any]:
        """Returns the state of actors, ranks and queue for `raft_ray.runs.status`. Raises `RaftError` during a
        restart."""
        if self._current_flow is None:
            raise RaftError(attach.STARTING_AGAIN)
        capacity = self._flow.ledger.capacity
        return {
            **self.progress(),
            "version": self._flow.published.version,
            "actors": [actor.status() for group in (self._rollouts, self._teachers) for actor in group],
            "learners": self._plan.learner.num_workers,
            "ranks": [
                {"name": f"learner-{rank}", "state": what, "seconds": round(self._metrics.now() - since, 1)}
                for rank, (what, since) in sorted(self._metrics.ranks.items())
            ],
            "waits_for_room": self._flow.growth.waits,
            "queue": {
                "in_flight": capacity.in_flight,
                "ready": capacity.ready,
                "limit": capacity.limit,
                "came_back": self._flow.ledger.waiting,
                "quarantined": len(self._flow.ledger.quarantined),
            },
            "rates": self._metrics.rates(),
            "advice": self._metrics.overdue(self._plan.learner) or self._metrics.advice(self._plan),
        }

    async def scale(self, rollouts: int) -> dict[str, Any]:
        """Sets the number of rollout actors, and turns off the `rollout.min_actors`/`max_actors` policy.

        New actors start as resources allow. Surplus ones leave after their rollout batch.

        Returns:
            The previous target (`before`), the current count (`now`), and the resources that the rest wait for
            (`waits`, None if all fit).

        Raises:
            RaftError: if the run cannot have that number, or the pipeline actor is restarting.
        """
        if self._current_flow is None:
            raise RaftError(attach.STARTING_AGAIN)
        if not self._plan.uses_engines:
            raise RaftError("this training samples and validates nothing, so it has no rollout actors to scale")
        if self._plan.takes_turns:
            raise RaftError("rollout.sleep_mode=true: engines take turns with the learners, and their number stays")
        if rollouts < 1:
            raise RaftError(f"--rollouts {rollouts}: at least one rollout actor must stay")
        if self._plan.sync.backend is SyncBackend.ipc and rollouts > (most := self._plan.max_colocated_rollouts):
            raise RaftError(f"--rollouts {rollouts}: with sync.backend=ipc at most {most} fit on the learners' GPUs")
        before = self._rollouts.wanted
        attach.note_scale(self._run_dir, rollouts)
        self._elastic = ElasticPolicy(rollouts, rollouts)
        await self._flow.resize(rollouts)
        return {"before": before, "now": len(self._rollouts), "waits": self._flow.growth.waits}

    async def interrupt(self) -> int:
        """Give the learners no further batch, so that they write a checkpoint and end. Returns the steps done."""
        announce("pipeline", "interrupt")
        if self._current_flow is None or self._current_flow.loops.error:
            return 0
        self._current_flow.interrupted = True
        self._current_flow.loops.notify()
        return self._current_flow.published.version

    async def finish(self, outcome: Outcome) -> None:
        """Stops handing out work, flushes the run's metric files, and closes experiment trackers with `outcome`.

        Trackers may be slow, so they are closed in a thread while the actor keeps answering the driver.
        """
        if self._current_flow is not None:
            await self._current_flow.loops.end()
        # Without a flow it has started again after the last step.
        await asyncio.to_thread(
            self._records.close, outcome, replay=self._current_flow is None and outcome == "finished"
        )
        self._tell_failures()

    def _tell_failures(self) -> None:
        for text in self._trackers.failures() if self._trackers else ():
            self.notice(text, "tracker")

    async def _resize(self) -> None:
        """Adjusts the number of rollout actors by the elastic policy, from the load since the last change."""
        if self._elastic.fixed or any(not actor.ready for actor in self._rollouts):
            return
        have, overlap = len(self._rollouts), self._plan.sync.max_staleness > 0
        wanted = self._elastic.target(have, self._metrics.loads(self._last_resize_time), overlap=overlap)
        # One that finds no room is waited for; meanwhile others may turn out to be too many.
        if wanted < have or (wanted > have and not self._flow.growth.missing):
            self._last_resize_time = self._metrics.now()
            await self._flow.resize(wanted)

    @property
    def _flow(self) -> Flow:
        if self._current_flow is None:
            raise BeginAnewError("the pipeline actor has been started again; the learners have to begin anew")
        return self._current_flow

    def _new_flow(self, published: WeightVersion) -> Flow:
        order, actors = self._sampled or self._order, (self._rollouts, self._teachers)
        return Flow(self._plan, order, self._table, self._records, self._metrics, *actors, published)
