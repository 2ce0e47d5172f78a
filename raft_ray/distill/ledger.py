"""The record of stage 2: which rows are dispatched, generated, scored, trained or quarantined. No Ray, no tensors.

```
 order ─cut─> RolloutBatch ──take──> dispatched ──generated──> lengths known ──scored──> ready ──done(step)──> released
                ▲                  │                         │                      │
                ├── returned ──────┤  (its actor went away before it touched the rows)
                ├── failed ────────┴─────────────────────────┘  (an engine died on it; alone after some deaths,
                │                                                then quarantined)
                └── regenerate ─────────────────────────────────────────────────────┘  (a node took it along)
```

Sampling is seeded by rollout batch, and a row's tokens depend on the whole batch that it is in. A sample that is lost
is therefore made again with the batch that made it, and of the result only what is missing is taken: with the same
weights (`max_staleness=0`) it is the same sample, bit for bit. Rows that go on alone after deaths of engines have seeds
of their own, so their samples are others.

A rollout batch that comes back keeps its slots in `Capacity`: they are given up only by `done`. So the order in which
steps are admitted, and with it the staleness bound (see `raft_ray.distill.order`), survives every death, and a row can
neither be lost nor trained twice. A row quarantined keeps its slot too, until its step is done.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from raft_ray.distill.order import Capacity, RowOrder, SampleId, balanced_shards
from raft_ray.distill.trajectory import RolloutBatch, SampleInfo
from raft_ray.errors import RaftError


@dataclass
class StepRecord:
    """Tracks which rows of one training step have been generated, scored by the teacher, or given up on."""

    sample_ids: list[SampleId]
    """In the order of the batch."""
    missing: set[SampleId]
    """Neither scored nor quarantined."""
    lengths: dict[SampleId, int] = field(default_factory=dict)
    """The token count of each generated row, or 0 for a quarantined row. It is kept when a sample is regenerated, so
    that the shards do not change."""
    samples: dict[SampleId, tuple[SampleInfo, Any, RolloutBatch]] = field(default_factory=dict)
    """For each scored row: its metadata, a reference to the sample, and the rollout batch that generated it."""
    quarantined: set[SampleId] = field(default_factory=set)
    shards: list[set[SampleId]] = field(default_factory=list)
    """Each rank's samples. Empty until `cut` is called."""

    def missing_of(self, batch: RolloutBatch) -> list[SampleId]:
        return [each for each in batch.sample_ids if each in self.missing]

    def cut(self, ranks: int) -> None:
        """Splits the rows into `ranks` shards of similar token counts. Every row must be generated or quarantined."""
        alive = [each for each in self.sample_ids if each not in self.quarantined]
        shards = balanced_shards([self.lengths[each] for each in alive], ranks)
        self.shards = [{alive[i] for i in shard} for shard in shards]


class Ledger:
    """Tracks each row from dispatch through generation and scoring to training, starting at `step`.

    Args:
        order: which rows each step samples; one that has none is only ever `done`.
        max_staleness: S of the capacity rule.
        step: the first step that is not done yet.
        max_failures: deaths of engines after which a batch's rows go on alone, one row per batch; the next death of
            an engine on such a row quarantines it.
        quarantined: rows that were quarantined before; no step dispatches them.

    Example, with one rollout actor and one learner:
        batch = ledger.take(parts=1)
        ledger.generated(batch, lengths)
        ledger.scored(batch, samples)
        shard = ledger.shard(step=0, rank=0, ranks=1)
        ledger.done(0)    # once the step's weights are published
    """

    def __init__(
        self,
        order: RowOrder,
        max_staleness: int,
        *,
        step: int = 0,
        max_failures: int = 2,
        quarantined: Iterable[int] = (),
    ) -> None:
        self.order = order
        self.capacity = Capacity(order.rows_per_step, max_staleness)
        self.quarantined: set[int] = set(quarantined)
        """Row indices that are never dispatched again."""
        self.scored_by_learners: dict[SampleId, SampleInfo] = {}
        """The metadata of the samples that learners have scored themselves (`teacher.place=learner`)."""
        self._max_failures = max_failures
        self._version = step
        """Steps that are done."""
        self._next_step = step
        self._cut: deque[RolloutBatch] = deque()
        self._back: deque[RolloutBatch] = deque()
        self._remaking: set[tuple[int, int]] = set()
        """Step and number of the rollout batches that are made again and not yet scored."""
        self._records: dict[int, StepRecord] = {}

    def take(self, parts: int, rows: int | None = None) -> RolloutBatch | None:
        """Returns the next rollout batch to generate, or None if there is none or capacity is exhausted.

        Requeued batches come first, followed by the oldest undispatched rows.

        Args:
            parts: the number of batches into which a step is split when its first batch is taken.
            rows: if given, split a step into the fewest batches of at most this many rows instead.
        """
        while (batch := self._upcoming(parts, rows)) is not None:
            if batch.step not in self._records:
                continue  # Its rows came by another rollout batch, and the step is done.
            # Rows quarantined since the rollout batch was cut.
            self._quarantine(batch.step, [each for each in batch.sample_ids if each.row in self.quarantined])
            if self._records[batch.step].missing_of(batch):
                rest = tuple(each for each in batch.sample_ids if each.row not in self.quarantined)
                return replace(batch, sample_ids=rest)
            self._remaking.discard((batch.step, batch.index))
        return None

    def take_admitted(self, steps: int | None = None, *, waits: bool = False) -> RolloutBatch | None:
        """Returns one batch of the steps whose responses may be generated now without exceeding `max_staleness`.

        A requeued batch is returned first, by itself.

        Args:
            steps: the most steps in the batch; by default all that the bound can admit.
            waits: hand out no smaller batch while the learners have rows left.
        """
        if self._back:
            return self.take(1)
        window = self.capacity.max_staleness + 1
        steps = steps or window
        first = self._cut[0].step if self._cut else self._next_step
        if waits and self._version in self._records and first + steps > self._version + window:
            return None
        parts: list[RolloutBatch] = []
        while len(parts) < steps and (part := self.take(1)) is not None:
            parts.append(part)
        if len(parts) < 2:
            return parts[0] if parts else None
        rows = tuple(each for part in parts for each in part.sample_ids)
        return replace(parts[0], sample_ids=rows, merged=tuple(parts))

    def returned(self, batch: RolloutBatch) -> None:
        """Puts an abandoned batch at the front of the queue, without counting a failure against its rows."""
        self._back.extendleft(reversed(batch.parts))

    def failed(self, batch: RolloutBatch) -> list[int]:
        """Records that an engine died on `batch`, and requeues it as a whole or row by row.

        Returns:
            The newly quarantined row, if the engine died on a row that was already being retried alone. Otherwise an
            empty list.
        """
        if batch.merged:  # Its steps go on one by one, which shows whose rows are at fault.
            self.returned(batch)
            return []
        if batch.step not in self._records:
            return []
        failures = batch.failures + 1
        if failures < self._max_failures:
            self._back.appendleft(replace(batch, failures=failures))
            return []
        self._remaking.discard((batch.step, batch.index))
        if len(batch.sample_ids) > 1 or failures == self._max_failures:
            record = self._records[batch.step]
            for each in reversed(record.missing_of(batch)):
                # A number that no rollout batch cut from the step has: it seeds the row's sampling.
                number = len(record.sample_ids) + record.sample_ids.index(each)
                self._back.appendleft(RolloutBatch(batch.step, number, (each,), failures))
            return []
        self._quarantine(batch.step, batch.sample_ids)
        self.quarantined.update(each.row for each in batch.sample_ids)
        return [each.row for each in batch.sample_ids]

    def generated(self, batch: RolloutBatch, lengths: Iterable[int]) -> None:
        """Records the token counts of a generated batch's rows, responses included, before the teacher scores them."""
        by_id = dict(zip(batch.sample_ids, lengths, strict=True))
        for part in batch.parts:
            if record := self._records.get(part.step):
                for sample_id in part.sample_ids:
                    record.lengths.setdefault(sample_id, by_id[sample_id])

    def scored(self, batch: RolloutBatch, samples: Iterable[tuple[SampleInfo, Any]]) -> None:
        """Marks a batch's samples as ready for the learners. A regenerated batch adds only the missing samples."""
        part_of = {each: part for part in batch.parts for each in part.sample_ids}
        for info, sample in samples:
            part = part_of[info.sample_id]
            record = self._records.get(part.step)
            if record is not None and info.sample_id in record.missing:
                record.missing.remove(info.sample_id)
                record.samples[info.sample_id] = info, sample, part
                self.capacity.scored(1)
        self._remaking.discard((batch.step, batch.index))

    def regenerate(self, step: int, lost: Iterable[SampleId]) -> None:
        """Requeues the batches whose samples were lost with their node. Samples that are still in flight are
        ignored."""
        record = self._records[step]
        for sample_id in lost:
            if sample_id not in record.samples:
                continue
            *_, batch = record.samples.pop(sample_id)
            record.missing.add(sample_id)
            self.capacity.unready(1)
            if sample_id.row in self.quarantined:
                self._quarantine(step, [sample_id])
            elif (step, batch.index) not in self._remaking:
                self._remaking.add((step, batch.index))
                self._back.append(replace(batch, failures=0))

    def shard(self, step: int, rank: int, ranks: int) -> list[tuple[SampleInfo, Any]] | None:
        """Returns the samples that `rank` trains on at `step`, in batch order, or None while any is missing.

        Rows are sharded by length as soon as the whole step is generated, so a rank need not wait for the scoring of
        another rank's rows.

        Raises:
            RaftError: if every row of the step was quarantined, not counting those of further streams.
        """
        if not self.generated_whole(step):
            return None
        record = self._records[step]
        # If only further streams are sampled, as with SFT, the step has other rows that no engine sees.
        if record.quarantined and not self.order.first:
            own = [each for each in record.sample_ids if self.order.owns(each)]
            if record.quarantined.issuperset(own):
                raise RaftError(
                    f"step {step}: engines died on each of its {len(own)} rows; see quarantined.jsonl, delete their "
                    "lines there to try them again, and go on with --resume"
                )
        if len(record.shards) != ranks:
            record.cut(ranks)
        shard = record.shards[rank]
        if not record.missing.isdisjoint(shard):
            return None
        return [record.samples[each][:2] for each in record.sample_ids if each in shard and each in record.samples]

    def needs_rollouts(self, step: int) -> bool:
        """Whether rows of a step that is not done have yet to be generated, or to be generated again."""
        if self.generated_whole(step):
            return any(batch.step == step for batch in self._back)
        return step < self.order.steps and bool(self.order.batch_of(step))

    def scored_whole(self, step: int) -> bool:
        """Returns whether every row of a step has its teacher's targets, or is quarantined."""
        record = self._records.get(step)
        return record is not None and not record.missing

    def generated_whole(self, step: int) -> bool:
        """Returns whether every row of a step has a known length, which sharding requires."""
        record = self._records.get(step)
        return record is not None and len(record.lengths) == len(record.sample_ids)

    def done(self, step: int) -> list[SampleInfo]:
        """Frees the pipeline capacity of a step that is trained and whose weights are published.

        Returns the metadata of the step's samples.
        """
        self._version = step + 1
        record = self._records.pop(step, None) or StepRecord([], set())
        self.capacity.release(len(record.sample_ids))
        infos = [record.samples[each][0] for each in record.sample_ids if each in record.samples]
        return [self.scored_by_learners.pop(info.sample_id, info) for info in infos]

    def quarantined_of(self, step: int) -> list[SampleId]:
        record = self._records.get(step)
        return [each for each in record.sample_ids if each in record.quarantined] if record else []

    @property
    def nbytes(self) -> int:
        """The size of the targets and token ids of all scored samples. It rises until a step is `done`."""
        held = (info for record in self._records.values() for info, *_ in record.samples.values())
        return sum(info.target_bytes + 4 * info.length for info in held)

    @property
    def waiting(self) -> int:
        """The number of requeued rows that wait for an actor."""
        return sum(len(self._records[each.step].missing_of(each)) for each in self._back if each.step in self._records)

    def _upcoming(self, parts: int, rows: int | None) -> RolloutBatch | None:
        """Removes and returns the next batch of rows to sample responses for, or None if no batch may start now.

        Requeued batches come first. A new batch must fit the limit on rows in the pipeline, and then counts against it.
        """
        if self._back:
            return self._back.popleft()
        while not self._cut and self._next_step < self.order.steps:
            if sample_ids := self.order.batch_of(self._next_step):
                self._open(self._next_step, sample_ids, -(-len(sample_ids) // rows) if rows else parts)
            self._next_step += 1
        if not self._cut or self._cut[0].step > self._version + self.capacity.max_staleness:
            return None
        return self._cut.popleft() if self.capacity.admit(len(self._cut[0].sample_ids)) else None

    def _open(self, step: int, sample_ids: list[SampleId], parts: int) -> None:
        self._records[step] = StepRecord(sample_ids, set(sample_ids))
        size = -(-len(sample_ids) // max(1, parts))
        self._cut.extend(
            RolloutBatch(step, index, tuple(sample_ids[start : start + size]))
            for index, start in enumerate(range(0, len(sample_ids), size))
        )

    def _quarantine(self, step: int, sample_ids: Iterable[SampleId]) -> None:
        record = self._records[step]
        for sample_id in record.missing.intersection(sample_ids):
            record.missing.remove(sample_id)
            record.quarantined.add(sample_id)
            record.lengths.setdefault(sample_id, 0)
            self.capacity.scored(1)
