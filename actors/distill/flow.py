"""The flow of rows: from the ledger through rollout actors and teachers back to the ledger, whoever dies on the way.

```
            serve, one per rollout actor                  teach, one per teacher
  Ledger ──> rollout batch ── Capacity.admit ──> RolloutActor ──ref──> TeacherActor ──refs──> Ledger
                          ▲  waits for free slots          └──ref, where the learners are the teacher──> Ledger
                          └───────────────── Ledger.done <── a step is published <────────────────────────┘
```

Who waits for whom: an idle rollout actor waits for a batch, for which slots must be free (`publish` frees them), and
takes up the newest version before it begins; a generated batch waits for an idle teacher. An evaluation
(`actors.distill.evaluations`) goes before all rollouts of its version. Each event looks only at what it concerns, so
that the work of a step grows with its batches, not with batches times actors.

A death brings the batch back to the ledger, or to the other teachers once it is sampled, and a new actor in the dead
one's place, within its budget; what no restart can mend ends all loops. Batches are handed out in the order of the
steps, so the oldest step never starves.
"""

import asyncio
import logging
import math
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

import ray

from actors.distill.actor_group import Activity, ActorGroup, ActorState
from actors.distill.evaluations import ValidationBatch, ValidationRound
from actors.distill.metrics import Metrics
from actors.distill.scoring_queue import ScoringQueue, Unscored
from actors.distill.slots import Growth
from actors.engine.weight_sync import WeightVersion
from actors.runtime.cluster import samples_in_bursts
from actors.runtime.loops import Loops
from actors.runtime.remote import ActorLost, DataLost, StartFailed, for_bytes, timeout_of, within
from raft_ray.config import TrainingPlan
from raft_ray.distill.ledger import Ledger
from raft_ray.distill.order import Phase, RowOrder, SampleId
from raft_ray.distill.trajectory import RolloutBatch, SampleInfo, given_trajectories
from raft_ray.errors import TeacherAway
from raft_ray.models.prompts import EncodedRows
from raft_ray.runs.records import RunRecords

SERVER_PAUSE = 2.0
"""The seconds between two attempts to reach a teacher's server."""


class Flow:
    """Passes batches of prompts to rollout actors, and their responses to teacher actors for scoring.

    It runs one asyncio loop per actor, and replaces actors that die.

    Args:
        order: which rows each step samples.
        table: the encoded rows by index.
        rollouts, teachers: the actors; a resumed run goes on with those of before.
        published: the learners' weights at the step that comes first.
    """

    def __init__(
        self,
        plan: TrainingPlan,
        order: RowOrder,
        table: EncodedRows,
        records: RunRecords,
        metrics: Metrics,
        rollouts: ActorGroup,
        teachers: ActorGroup,
        published: WeightVersion,
    ) -> None:
        self.ledger = Ledger(
            order,
            plan.sync.max_staleness,
            step=published.version,
            max_failures=plan.rollout.max_failures,
            quarantined=records.quarantined(),
        )
        self.published = published
        self.interrupted = False
        """No further work is handed out, and the learners end with a checkpoint."""
        self.last_loss = ""
        """The error of the last actor that died while it worked on a rollout batch."""
        self.evaluation: ValidationRound | None = None
        """The unfinished evaluation of the published weight version, if any."""
        self.loops = Loops(plan.learner.timeout)
        """The actors' background loops. A failure in one is raised in every waiting pipeline call."""
        self._plan, self._table, self._records = plan, table, records
        self._metrics, self._limits = metrics, metrics.limits
        self._rollouts, self._teachers = rollouts, teachers
        self._generated = ScoringQueue()
        self._idle: dict[str, ActorState] = {}
        """Rollout actors that wait for work, in the order in which they came."""
        self._phase = Phase.training if plan.takes_turns else None
        """The current phase if vLLM engines and learners take turns on the GPUs; otherwise None."""
        self._held: list[tuple[ActorState, Any]] | None = None
        """The actors paused for a weight push, each with its handle at that time; None outside a push."""
        self._has_server = any(teacher.is_served for teacher in plan.teachers)
        self._server_is_away = False
        self._in_bursts = samples_in_bursts(plan)
        self.growth = Growth(plan, self.loops, rollouts, partial(self._begin, rollouts))

    def start(self) -> None:
        for group in (self._teachers, self._rollouts):
            for actor in group:
                self._begin(group, actor)
        self._dispatch()
        self.growth.go_on()

    async def resize(self, wanted: int) -> None:
        """Sets the number of rollout actors. New ones start as resources allow; surplus ones leave after their
        batch."""
        have = self._rollouts.wanted
        if wanted == have:
            return
        self._records.event("scale", "rollout", "", f"{have} -> {wanted} rollout actors")
        self._rollouts.dismiss(len(self._rollouts) - wanted)
        self._release()
        await self.growth.to(wanted)

    async def pass_turn(self, phase: Phase) -> None:
        self._phase = phase
        if phase is Phase.training:
            if self.interrupted:  # Engines may have work then, for which they would wake up again.
                await self.loops.wait_for(lambda: not self._working(), lambda: "the end of the engines' turn")
            await self._rollouts.sleep()
        self._dispatch()
        self.loops.notify()

    async def hold(self, version: int) -> dict[str, Any]:
        self._held = []
        # One is enough: others that are just starting come in with a later push.
        await self.loops.wait_for(
            lambda: not self._working() and bool(self._at_rest()),
            lambda: f"the rest of {', '.join(self._working()) or 'any rollout actor'} before version {version}",
        )
        self._held = [(actor, actor.handle) for actor in self._at_rest()]
        return {actor.name: handle for actor, handle in self._held}

    def publish(self, published: WeightVersion) -> None:
        """Makes a new weight version available, and resumes the actors that were paused to receive it by push."""
        self.published = published
        for actor, handle in self._held or ():
            actor.has(published.version, handle)
        self._held = None
        if self._plan.sync.in_flight and published.packed is not None:
            for actor in self._rollouts:
                if actor.state is Activity.GENERATING:
                    self.loops.spawn(self._offer(actor))
        self._release()
        self._dispatch()
        self.loops.notify()

    def needs_weights(self, version: int) -> bool:
        """Returns whether a rollout actor may load `version`, which the learners are about to publish.

        A single actor that samples several steps in one call loads nothing until all of those steps are trained.
        """
        rests = self._in_bursts and self._rollouts.wanted == 1 and not self._working()
        return not (rests and self.ledger.scored_whole(version))

    def regenerate(self, step: int, lost: list[SampleId]) -> None:
        self.ledger.regenerate(step, lost)
        self._dispatch()

    def stranded(self, step: int) -> bool:
        """Returns whether `step` needs text to be generated, but no rollout actor has or can load the current weights.

        The step is then stuck, since the learners send weights again only after it.
        """
        if not self._unloadable:
            return False
        works = self.evaluation is not None or (self._plan.needs_rollouts and self.ledger.needs_rollouts(step))
        held = self._held is not None or any(actor.version == self.published.version for actor in self._rollouts)
        return works and not held

    @property
    def _unloadable(self) -> bool:
        """Whether the current weights are missing from the object store, because they were pushed or lost."""
        return self.published.packed is None and self._plan.uses_engines

    def _working(self) -> list[str]:
        """Names of the rollout actors that have work."""
        return [actor.name for actor in self._rollouts if actor.batch is not None]

    def _at_rest(self) -> list[ActorState]:
        """Returns the idle rollout actors to which the learners can send new weights.

        Actors that are about to shut down are excluded, since a weight-sync group cannot lose members.
        """
        return [actor for actor in self._idle.values() if not actor.leaving]

    def _begin(self, group: ActorGroup, actor: ActorState) -> None:
        # After a learner restart, the actor's batch is obsolete and its weights may be from rolled-back steps.
        actor.batch = actor.version = None
        self.loops.spawn(self._run_actor(group, actor))

    async def _run_actor(self, group: ActorGroup, actor: ActorState) -> None:
        """Runs one actor's loop: waits for its start, feeds it batches until it leaves, and restarts it if it dies."""
        while True:
            try:
                with self._metrics.doing(actor, Activity.STARTING, self.published.version):
                    await group.comes_up(actor)
                await (self._serve if group is self._rollouts else self._teach)(actor)
                group.remove(actor)
                self.loops.notify()
                return
            except DataLost as error:
                logging.warning("%s", error)
                self._give_back(actor)
            except ActorLost as error:
                self._give_back(actor, error if actor.state in (Activity.GENERATING, Activity.SCORING) else None)
                actor.now(Activity.LOST)
                if group is self._rollouts:
                    await self.loops.wait_for(lambda: self._phase is not Phase.training)
                if not self._replace_actor(group, actor, error):
                    return

    async def _serve(self, actor: ActorState) -> None:
        """Feeds a rollout actor new weights and batches until it is told to leave."""
        while not actor.leaving and (batch := await self._next_work(actor)) is not None:
            # Either call finds a dead actor before a batch is blamed for the death.
            if actor.version == self.published.version:
                await self._rollouts.answers(actor)
            if actor.version != self.published.version:
                with self._metrics.doing(actor, Activity.LOADING, batch.step) as clock:
                    await self._load(actor)
                    self._metrics.worked(batch.step, "load", actor.name, clock())
            await (self._evaluate(actor, batch) if isinstance(batch, ValidationBatch) else self._generate(actor, batch))
            actor.batch = None

    async def _generate(self, actor: ActorState, batch: RolloutBatch) -> None:
        """Has a rollout actor sample responses to a batch of prompts, and queues them for scoring by the teacher."""
        begun = self._metrics.now()
        infos_ref, trajectories = actor.handle.generate.options(num_returns=2).remote(batch)
        self._metrics.worked(batch.step, "dispatch", "pipeline", self._metrics.now() - begun)
        rows = len(batch.sample_ids)
        with self._metrics.doing(actor, Activity.GENERATING, batch.step) as clock:
            limit = self._limits.of("generate", self._rollouts.timeout * len(batch.parts), rows)
            infos = await within(infos_ref, limit, actor.who, f"generating {batch}")
            self._metrics.worked(batch.step, "rollout", actor.name, clock())
            # Scale the time to a response of maximum length, which a later batch may contain.
            whole = self._plan.longest_rollout / max(1, *(info.length for info in infos))
            self._limits.took("generate", clock() * whole, rows)
        actor.rows += rows
        self._record_generated(batch, infos, trajectories)

    def _record_generated(self, batch: RolloutBatch, infos: list[SampleInfo], trajectories: ray.ObjectRef) -> None:
        rows = [(self._table[each.row], info.length) for each, info in zip(batch.sample_ids, infos, strict=True)]
        self.ledger.generated(batch, (len(row.prompt) + len(row.answer) + length for row, length in rows))
        if self._plan.learners_score:  # Each rank picks its rows out of their rollout batch.
            self.ledger.scored(batch, [(info, trajectories) for info in infos])
        else:
            tokens = sum(len(row.teacher_prompt) + length for row, length in rows)
            self._generated.put_nowait(Unscored(batch, trajectories, tokens))
        if self.ledger.generated_whole(batch.step):
            self.loops.notify()

    async def _evaluate(self, actor: ActorState, part: ValidationBatch) -> None:
        """Has a rollout actor answer a batch of validation questions, and records the answers."""
        longest, count = part.work.longest, max(1, len(part.work.questions))
        kind, most = f"answer {longest}", self._rollouts.timeout * max(1, longest / self._plan.rollout.max_new_tokens)
        with self._metrics.doing(actor, Activity.EVALUATING, part.step) as clock:
            limit = self._limits.of(kind, most, count) if part.work.questions else most
            call = actor.handle.answer.remote(part)
            result = await within(call, limit, actor.who, f"answering an evaluation of version {part.step}")
            if result.answers:
                written = max(1, *(len(answer.token_ids) for answer in result.answers.values()))
                self._limits.took(kind, clock() * longest / written, count)
        if self.evaluation is not None:
            self.evaluation.run.finished(result)
            if self.evaluation.complete:
                self.evaluation = None
            self._dispatch()  # A further round has work for the idle actors.
        self.loops.notify()

    async def _teach(self, actor: ActorState) -> None:
        """Feeds a teacher actor rollout batches to score, oldest first. Never returns."""
        while True:
            actor.now(Activity.IDLE)
            was_idle = self._generated.empty()
            first = await self._teachers.while_alive(actor, self._generated.get)
            work = [
                first,
                *self._generated.companions(first, self._plan.teacher.planned_tokens, self._teachers.placed),
            ]
            actor.batch = first.batch
            try:
                if was_idle or first.batch.failures:  # Otherwise it has answered a moment ago.
                    await self._teachers.answers(actor)
                await self._score(actor, work)
            except TeacherAway as error:
                for each in work:
                    self._generated.put_nowait(each)
                actor.batch = None
                await self._await_server(actor, error)
            except DataLost:
                for each in work[1:]:
                    self.ledger.returned(each.batch)
                raise
            except ActorLost:
                for each in work:
                    failures = each.batch.failures + (actor.state is Activity.SCORING)
                    # Another teacher scores what is sampled already. Only a batch that was scored alone is blamed.
                    if failures < self._plan.rollout.max_failures or len(work) > 1:
                        self._generated.put_nowait(each._replace(batch=replace(each.batch, failures=failures)))
                        actor.batch = None
                raise
            actor.batch = None

    async def _await_server(self, actor: ActorState, error: TeacherAway) -> None:
        """Pauses a teacher actor whose server is away, and tells the user once per outage. No row is blamed."""
        if not self._server_is_away:
            self._records.notice(f"{error}; the training waits for it, up to learner.timeout", actor.name)
        self._server_is_away = True
        actor.now(Activity.AWAITING_SERVER)
        await asyncio.sleep(SERVER_PAUSE)

    async def _score(self, actor: ActorState, work: list[Unscored]) -> None:
        """Has a teacher actor compute top-k log-probabilities for sampled responses, and queues them for training."""
        begun, first = self._metrics.now(), work[0].batch
        rows, tokens = sum(len(each.batch.sample_ids) for each in work), sum(each.tokens for each in work)
        head, *samples = actor.handle.score.options(num_returns=1 + rows).remote(*(each.trajectories for each in work))
        self._metrics.worked(first.step, "dispatch", "pipeline", self._metrics.now() - begun)
        with self._metrics.doing(actor, Activity.SCORING, first.step) as clock:
            limit: float = self._teachers.timeout * len(first.parts)
            if not self._has_server:  # Other clients may slow a server down at any time.
                limit = self._limits.of("score", limit, tokens)
            infos, seconds = await within(head, limit, actor.who, f"scoring {first}")
            self._limits.took("score", clock(), tokens)
        actor.rows += rows
        self._server_is_away = False
        self._metrics.worked(first.step, "teacher", actor.name, seconds)
        scored = zip(infos, samples, strict=True)
        for each in work:
            self.ledger.scored(each.batch, list(islice(scored, len(each.batch.sample_ids))))
        if self.ledger.generated_whole(first.step):
            self.loops.notify()

    async def _load(self, actor: ActorState) -> None:
        """Loads the newest weight version into a rollout actor, unless it has it already."""
        async with actor.loading:
            weights, handle, begun = self.published, actor.handle, self._metrics.now()
            if actor.version == weights.version:
                return
            if weights.packed is None:  # Another actor found the weights lost after this one got its batch.
                raise DataLost(f"{actor.who}: the weights of version {weights.version} are lost")
            limit = self._limits.of("load", for_bytes(timeout_of(self._plan, "sync"), weights.bytes_to_load))
            doing = f"loading weights of version {weights.version}"
            try:
                await within(handle.load_weights.remote(weights), limit, actor.who, doing)
            except DataLost:  # The weights died with their learner; its successor publishes new ones.
                if weights is self.published:
                    self.published = replace(weights, packed=None, further_parts=())
                raise
            self._limits.took("load", self._metrics.now() - begun)
            actor.has(weights.version, handle)

    async def _offer(self, actor: ActorState) -> None:
        """Loads newer weights into an actor in the middle of a rollout batch (`sync.in_flight`)."""
        try:
            await self._load(actor)
        except (DataLost, ActorLost) as error:  # The actor's own loop meets the same death, and mends it.
            logging.warning("%s", error)

    async def _next_work(self, actor: ActorState) -> RolloutBatch | ValidationBatch | None:
        """Waits for an actor's next batch, and returns None if the actor is to leave.

        Evaluation batches come first. Rollout batches follow in order, as slots become free.
        """
        actor.now(Activity.WAITING)
        actor.called.clear()
        self._idle[actor.name] = actor
        self._dispatch()
        if self._held is not None or self.interrupted:
            self.loops.notify()
        try:
            await self._rollouts.while_alive(actor, actor.called.wait)
        finally:
            self._idle.pop(actor.name, None)
        return actor.batch

    def _dispatch(self) -> None:
        """Assigns pending batches to idle rollout actors.

        Does nothing while actors are paused for a push. Skips actors that missed the last push, since they can only get
        weights from the next one.
        """
        if self._held is not None or self.interrupted:
            return
        ready = self.ledger.capacity.ready
        for actor in list(self._idle.values()):
            if actor.leaving or (self._unloadable and actor.version != self.published.version):
                continue
            if (batch := self._take()) is None:
                break
            del self._idle[actor.name]
            actor.batch = batch
            actor.called.set()
        while self._plan.uses_given_trajectories and (given := self.ledger.take(self._plan.teacher.actors)):
            made = given_trajectories(given, self._table, self.published.version)
            self._record_generated(given, [each.info for each in made], ray.put(made))
        if self.ledger.capacity.ready != ready:
            # Rows quarantined before were passed over, which may have completed a learner's shard.
            self.loops.notify()

    def _take(self) -> RolloutBatch | ValidationBatch | None:
        """Takes the next batch to dispatch, if any. Rollouts wait for an evaluation to end, so it cannot affect
        them."""
        if self.evaluation is not None:
            return self.evaluation.take() if self._phase in (None, Phase.evaluating) else None
        if not self._plan.needs_rollouts or self._phase not in (None, Phase.sampling):
            return None
        plan, engines = self._plan, self._rollouts.placed
        if plan.merges_steps and plan.rollout.num_gpus and not (self._in_bursts and engines == 1):
            return self._take_for_gpu(engines)
        if plan.merges_steps and engines == 1:
            return self.ledger.take_admitted(waits=self._in_bursts)
        return self.ledger.take(engines, plan.rollout.batch_rows)

    def _take_for_gpu(self, engines: int) -> RolloutBatch | None:
        """Takes an engine's share of all steps that the staleness bound admits, where sampling overlaps with training.

        A GPU takes about as long for a hundred responses as for a few, so a step is cut only if there are more engines
        than steps. A single engine samples half of the steps while the learners train on the other half.
        """
        steps = self._plan.sync.max_staleness + 1
        if engines >= steps:
            return self.ledger.take(math.ceil(engines / steps))
        return self.ledger.take_admitted(math.ceil(steps / max(2, engines)), waits=True)

    def _release(self) -> None:
        """Wakes the idle rollout actors that were told to shut down, so that they exit.

        Does nothing while actors are paused to receive weights from the learners.
        """
        for actor in self._idle.values():
            if actor.leaving and self._held is None:
                actor.called.set()

    def _give_back(self, actor: ActorState, died: ActorLost | None = None) -> None:
        """Requeues an actor's batch for other actors.

        Args:
            died: the error, if the actor died while working on the batch, which may thus be the cause.
        """
        batch, actor.batch = actor.batch, None
        if batch is None:
            return
        if isinstance(batch, ValidationBatch):
            if self.evaluation is not None:
                self.evaluation.run.returned(batch.work)
        elif died is not None:
            self.last_loss = str(died)
            for row in self.ledger.failed(batch):
                logging.error("row %d is quarantined: %s", row, died)
                self._records.quarantine(row, batch.step, str(died))
        else:
            self.ledger.returned(batch)
        self._dispatch()
        self.loops.notify()

    def _replace_actor(self, group: ActorGroup, actor: ActorState, error: ActorLost) -> bool:
        """Restarts a lost actor. Returns False if it was leaving anyway or is given up.

        Raises:
            RaftError: if the group's last actor is given up.
        """
        logging.warning("%s", error)
        self._records.event("lost", actor.name, actor.node, str(error))
        if actor.leaving:
            group.remove(actor)
            self.loops.notify()
            return False
        final = group.replace(actor, error)
        self.loops.notify()
        if isinstance(error, StartFailed) and not final:
            self._records.notice(f"{error}; it is started again", actor.name)
        if final:
            logging.error("given up: %s", final)
            self._records.event("given up", actor.name, actor.node, str(final))
            self._records.notice(f"given up, the others go on: {final}", actor.name)
        return not final
