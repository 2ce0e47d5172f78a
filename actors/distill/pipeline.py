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
from raft_ray.announce import announce
from raft_ray.config import Config, SyncBackend
from raft_ray.distill.elastic import ElasticPolicy
from raft_ray.distill.order import Phase, RowOrder, SampleId
from raft_ray.distill.trajectory import SampleInfo
from raft_ray.errors import RaftError
from raft_ray.models.prompts import EncodedRows
from raft_ray.runs.records import RunRecords
from raft_ray.runs.trackers import Outcome, Trackers
from raft_ray.runs.trained import Trained

if TYPE_CHECKING:
    from raft_ray.evaluate.drift import Drift
    from raft_ray.models.head import Pair


class BeginAnewError(RuntimeError):
    """This process has no rows, or no rollout actor has weights: no error of the run, but the learners start again."""


class PipelineActor:
    """One per training. Async: every method may wait while others go on. `make`: makes the actor of a role and name,
    given the table, and returns its handle at once."""

    def __init__(
        self, config: Config, order: RowOrder, run_dir: str, make: Callable[[str, list[ray.ObjectRef], str], Any]
    ) -> None:
        log_to_file(Path(run_dir), "pipeline")
        announce("pipeline", "starting")
        self._config = config
        self._order = order
        self._sampled = order if config.uses_distillation else order.rehearsal if config.uses_rollouts else None
        """Which rows of each step are sampled and scored; none of a method without rollouts."""
        self._trackers = Trackers(config, Path(run_dir))
        self._records = RunRecords(run_dir, order, self._trackers)
        self._validation = Validation(config, Path(run_dir), self._records, order.steps)
        self._make = make
        self._table = EncodedRows()
        rollout = config.rollout
        self._elastic = ElasticPolicy(rollout.min_actors or rollout.actors, rollout.max_actors or rollout.actors)
        self._stopped: str | None = None
        self._run_dir = Path(run_dir)
        self._preparing = asyncio.Lock()
        self._metrics = Metrics(self._records)
        self._gauges = Gauges(self._run_dir)
        self._going: Flow | None = None
        self._looked = 0.0
        """When the number of rollout actors was last changed, or the run began."""
        self._has_begun = is_restarted()
        self._cause = "the pipeline actor was lost" if self._has_begun else None

    async def prepare(self, table: list[ray.ObjectRef], step: int) -> None:
        """Let the actors start, once, unless nothing is left for them to do from `step` on; returns when engines have
        that share GPUs. Not in the constructor: a restart may not find its arguments. `table`: references of the
        encoded rows by index, and of the validation set, if any."""
        async with self._preparing:  # The learners who asked first may have died of it, and others ask again.
            if self._table:
                return
            announce("pipeline", "prepare", step)
            refs = TableRefs(*table)
            if refs.validation is not None:
                self._validation.questions = await refs.validation
            self._table = await refs.rows
            self._rollouts, self._teachers = (
                ActorGroup(role, self._config, partial(self._make, role, table)) for role in ("rollout", "teacher")
            )
            works = step < self._order.steps or self._config.eval.every > 0  # else the model is exported alone
            if works and self._config.uses_engines:
                self._rollouts.fill(self._config.rollout.actors)
            self._going = self._new_flow(WeightVersion(0))
            if self._config.shares_gpus:  # While it starts, vLLM takes for its own what others fill of its GPU.
                await self._rollouts.started()
            if works and self._config.uses_teachers:
                self._teachers.fill(self._config.teacher.actors)

    # What the learners call.

    def checkpoint_key(self) -> bytes:
        """The key that seals the run's checkpoints; see `actors.distill.storage`."""
        return read_key(self._run_dir)

    async def stop(self, error: str) -> None:
        """A learner was refused something that no restart mends: the run ends with this error."""
        self._stopped = self._stopped or error
        if self._going is not None:
            self._going.loops.fail(RaftError(error))

    def has_begun(self) -> bool:
        """Returns whether earlier learners of this training have started, and so have checked the model."""
        return self._has_begun

    def stopped(self) -> str | None:
        """Why the run ends, once a learner has called `stop`."""
        return self._stopped

    def learners_failed(self, cause: str) -> None:
        """Why, for the notice of their next start."""
        self._cause = cause

    async def begin(self, weights: WeightVersion, table: list[ray.ObjectRef]) -> None:
        """(Re)start at step `weights.version` with the learner's weights; what was on the way is dropped. `weights`:
        packed, for methods that have rollout actors. `table`: as for `prepare`; a restarted pipeline actor has it from
        here."""
        step = weights.version
        announce("pipeline", "begin", step)
        await self.prepare(table, step)
        async with self._preparing:
            await self._flow.loops.end()
            await asyncio.to_thread(self._records.rewind, step)  # It may take longer than this actor may be silent.
        if error := self._rollouts.error or self._teachers.error:  # It came while no learner was there to hear of it.
            raise error
        if self._has_begun:
            start = f"the checkpoint of step {step}" if step else "step 0 (see learner.checkpoint_minutes)"
            self.notice(f"{self._cause or 'an actor was lost'}; the learners start again from {start}")
        self._has_begun, self._cause = True, None
        self._validation.begin()
        self._metrics.work.clear()
        self._looked = self._metrics.now()
        self._metrics.ranks.clear()
        self._going = self._new_flow(weights)
        self._flow.evaluation = self._validation.evaluation_of(step)
        self._flow.start()
        if rollouts := attach.noted_scale(self._run_dir):  # This actor may be another than the one that was asked.
            await self.scale(rollouts)

    async def pass_turn(self, phase: Phase) -> None:
        """Where learners and rollout actors take turns the GPUs are for `phase` now. Returns once engines that had them
        sleep; learners that had them have left before they call."""
        await self._flow.pass_turn(phase)

    def notice(self, text: str, who: str = "learner") -> None:
        """Tell the user something about the run: in its events, and on the driver's terminal."""
        self._records.notice(text, who)

    async def next_batch(self, step: int, rank: int, ranks: int) -> list[tuple[SampleInfo, Any]] | None:
        """The samples that `rank` trains on at `step`, with their references, balanced by tokens over ranks. Waits
        until the rank's shard is scored; where learners are the teacher until it is sampled, and the reference is that
        of its rollout batch's trajectories. None once the run is interrupted. Raises the error that stopped the
        pipeline, or `RaftError` after `learner.timeout`."""

        def arrived() -> bool:
            try:
                return self._flow.interrupted or self._flow.ledger.shard(step, rank, ranks) is not None
            except RaftError as error:
                raise self._flow.loops.fail(RaftError(f"{error}; the last time: {self._flow.last_loss}")) from error

        self._metrics.rank_does(rank, f"waits for step {step}")
        if self._sampled and self._sampled.batch_of(step):
            await self._wait(arrived, f"the samples of step {step}", step)
        self._metrics.rank_does(rank, f"{'scores' if self._config.learners_score else 'trains'} step {step}")
        return None if self._flow.interrupted else self._flow.ledger.shard(step, rank, ranks) or []

    def scored(self, step: int, rank: int, infos: list[SampleInfo]) -> None:
        """Where learners are the teacher: `rank` has scored its rows of `step`, of which `infos` are, and trains."""
        self._flow.ledger.scored_by_learners |= {info.sample_id: info for info in infos}
        self._metrics.rank_does(rank, f"trains step {step}")

    async def regenerate(self, step: int, samples: list[SampleId]) -> None:
        """Samples of `step` cannot be fetched, their node is gone: make them again; then ask `next_batch` again."""
        logging.warning("samples of step %d are lost and made again: rows %s", step, [each.row for each in samples])
        self._flow.regenerate(step, samples)

    async def hold(self, version: int) -> dict[str, Any]:
        """Bring every rollout actor to rest before a back end pushes `version` into them; `publish` lets them go on.
        Returns the handles by name. An actor that starts meanwhile is left out: it serves from the next push on. Raises
        `RaftError` when they do not come to rest within `learner.timeout`."""
        return await self._flow.hold(version)

    async def publish(self, weights: WeightVersion, record: dict[str, Any]) -> None:
        """Step `weights.version - 1` is done: record it, free its slots and offer its weights to the rollout actors.
        `weights`: packed, but where nobody needs them or `hold`'s actors have them already. `record`: the learner's
        part of the step's metrics."""
        announce("pipeline", "publish", weights.version)
        step = weights.version - 1
        self._metrics.learned(step, record["seconds"])
        record["seconds"] |= self._metrics.phases(step)
        quarantined = self._flow.ledger.quarantined_of(step)
        record["object_store_peak"] = self._flow.ledger.nbytes
        infos = self._flow.ledger.done(step)
        if self._config.samples:
            # All versions have one size, and the last is not packed where no engine takes it up.
            before = self._flow.published
            record["object_store_peak"] += before.nbytes + before.bytes_to_load
            record["sync_bytes"] = before.nbytes
        line = self._records.add(step, infos, record, quarantined)
        self._flow.evaluation = self._validation.evaluation_of(weights.version)
        self._flow.publish(weights)
        self._metrics.step_done(line)
        self._gauges.set(line)
        self._tell_failures()
        if self._config.samples and infos:  # Between two steps that rehearse, all actors may look idle.
            await self._resize()

    def known_base(self) -> list[Pair] | None:
        """The original model's answers to general prompts, once an evaluation of version 0 has them."""
        return self._validation.base_pairs()

    async def evaluated(self, version: int, rank: int, drift: Drift | None) -> Decision:
        """What the evaluation of `version` decides, once it is `answered`; every rank asks, and rank 0 brings the
        drift. Raises `RaftError` after `learner.timeout`."""
        while await self.answered(version, rank) is False:
            pass
        lines = self._validation.lines
        if drift is not None and version not in lines:
            self._validation.record(drift)
            self._flow.loops.notify()
        await self._wait(lambda: version in lines, f"the evaluation of version {version}", version)
        self._metrics.rank_does(rank, f"goes on from version {version}")
        decision = self._validation.decision(version)
        if decision.stops and rank == 0:
            self.notice(
                f"training ends after step {version}: {self._config.eval.patience} evaluations without a better one"
            )
        return decision

    def prune(self, version: int, checkpoints: list[int]) -> None:
        """The best model so far, of `version`, is there: those that none of the `checkpoints` needs are deleted."""
        self._validation.prune(version, checkpoints)

    def adopt(self, trained: Trained) -> None:
        """Make the best model the run's. Raises `RaftError`."""
        self._validation.adopt(trained)

    async def answered(self, version: int, rank: int) -> bool | None:
        """Whether all questions to `version` are answered, as soon as more are: all may take longer than a call may.
        None where an interrupt leaves some open. Raises `RaftError` where none comes within `learner.timeout`."""
        self._metrics.rank_does(rank, f"waits for the evaluation of version {version}")
        left = partial(self._validation.unanswered, version)
        before = left()
        what = f"the evaluation of version {version}"
        await self._wait(lambda: left() < before or not left() or self._flow.interrupted, what, version)
        return None if left() and self._flow.interrupted else not left()

    async def _wait(self, condition: Callable[[], bool], what: str, step: int) -> None:
        """A learner's wait for what rollout actors make for `step`. Raises `BeginAnewError` where none of them has the
        weights, since no push would come."""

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
        """`step` done, if known, `steps` of the run, the last metrics, the error that stopped it, and notices."""
        error = self._going and self._going.loops.error
        return {
            "step": self._going.published.version if self._going else None,
            "steps": self._order.steps,
            "last": self._records.last,
            "error": self._stopped or (str(error) if error else None),
            "notices": self._records.notices,
            "pid": os.getpid(),
            **self._validation.status(),
        }

    def status(self) -> dict[str, Any]:
        """Who does what, for `raft_ray.runs.status`. Raises `RaftError` while this actor starts again."""
        if self._going is None:
            raise RaftError(attach.STARTING_AGAIN)
        capacity = self._flow.ledger.capacity
        return {
            **self.progress(),
            "version": self._flow.published.version,
            "actors": [actor.status() for group in (self._rollouts, self._teachers) for actor in group],
            "learners": self._config.learner.num_workers,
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
            "advice": self._metrics.overdue(self._config) or self._metrics.advice(self._config),
        }

    async def scale(self, rollouts: int) -> dict[str, Any]:
        """Have so many rollout actors from now on: new ones start, superfluous ones leave after their rollout batch.
        Switches the `rollout.min_actors`/`max_actors` policy off. Returns how many were wanted `before`, how many there
        are `now`, and what the others wait for (`waits`; none if all fit). Those start when there is room. Raises
        `RaftError` for a number that the run cannot have, and while the pipeline actor starts again."""
        if self._going is None:
            raise RaftError(attach.STARTING_AGAIN)
        if not self._config.uses_engines:
            raise RaftError(f"distill.method={self._config.distill.method.value} has no rollout actors to scale")
        if self._config.takes_turns:
            raise RaftError("rollout.sleep_mode=true: engines take turns with the learners, and their number stays")
        if rollouts < 1:
            raise RaftError(f"--rollouts {rollouts}: at least one rollout actor must stay")
        if self._config.sync.backend is SyncBackend.ipc and rollouts > (most := self._config.beside_learners):
            raise RaftError(f"--rollouts {rollouts}: with sync.backend=ipc at most {most} fit on the learners' GPUs")
        before = self._rollouts.wanted
        attach.note_scale(self._run_dir, rollouts)
        self._elastic = ElasticPolicy(rollouts, rollouts)
        await self._flow.resize(rollouts)
        return {"before": before, "now": len(self._rollouts), "waits": self._flow.growth.waits}

    async def interrupt(self) -> int:
        """Give the learners no further batch, so that they write a checkpoint and end. Returns the steps done."""
        announce("pipeline", "interrupt")
        if self._going is None or self._going.loops.error:
            return 0
        self._going.interrupted = True
        self._going.loops.notify()
        return self._going.published.version

    async def finish(self, outcome: Outcome) -> None:
        """Flush the records and stop the loops. Trackers may take their time; the driver's calls are answered."""
        if self._going is not None:
            await self._going.loops.end()
        # Without a flow it has started again after the last step.
        await asyncio.to_thread(self._records.close, outcome, replay=self._going is None and outcome == "finished")
        self._tell_failures()

    def _tell_failures(self) -> None:
        for text in self._trackers.failures():
            self.notice(text, "tracker")

    async def _resize(self) -> None:
        """Let the policy look at the steps since its last change."""
        if self._elastic.fixed or any(not actor.ready for actor in self._rollouts):
            return
        have, overlap = len(self._rollouts), self._config.sync.max_staleness > 0
        wanted = self._elastic.target(have, self._metrics.loads(self._looked), overlap=overlap)
        # One that finds no room is waited for; meanwhile others may turn out to be too many.
        if wanted < have or (wanted > have and not self._flow.growth.missing):
            self._looked = self._metrics.now()
            await self._flow.resize(wanted)

    @property
    def _flow(self) -> Flow:
        if self._going is None:
            raise BeginAnewError("the pipeline actor has been started again; the learners have to begin anew")
        return self._going

    def _new_flow(self, published: WeightVersion) -> Flow:
        order, actors = self._sampled or self._order, (self._rollouts, self._teachers)
        return Flow(self._config, order, self._table, self._records, self._metrics, *actors, published)
