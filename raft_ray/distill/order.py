"""The pure rules of stage 2's data flow: which rows a step trains on, how many may be on the way, with which weights
they may have been made, and the phases of shared GPUs. No Ray, no tensors: `actors.distill.pipeline` obeys them.

**Versions.** Steps count from 0. Version v is the weights after v optimizer steps, so step s starts from version s.
A row trained at step s and sampled with version v has staleness `s - v`.

**Capacity.** A row is *in flight* from its dispatch to a rollout actor until it is scored, then *ready* until the
step that trains on it has published its weights. With `in_flight + ready ≤ (S + 1) · batch`, and batches dispatched
in order: when a row of step t is dispatched at published version v, every row of steps v … t-1 is still counted, so
`(t - v) · batch` rows plus at least one fit into `(S + 1) · batch`, hence `t - v ≤ S`. An actor that takes up the
newest published version before it starts a rollout batch therefore never makes a row that is too old. A row whose actor
died keeps its slot while it waits to be made again, so the same holds for it (`raft_ray.distill.ledger`). Steps that
skip a stream (`Stream.every`) have fewer rows than slots, so the ledger also holds `t - v ≤ S` itself.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import lru_cache
from heapq import heappop, heappush

import numpy as np

from raft_ray.config.streams import TABLE, Stream


@dataclass
class Capacity:
    """Limits the rows in the pipeline, so that `in_flight + ready ≤ (max_staleness + 1) · batch`.

    Args:
        batch: the number of rows per step.
        max_staleness: the staleness bound S ≥ 0.

    Example:
        >>> slots = Capacity(batch=4, max_staleness=1)
        >>> slots.admit(4), slots.admit(4), slots.admit(4)
        (True, True, False)
        >>> slots.scored(4)
        >>> slots.release(4)
        >>> slots.admit(4)
        True
    """

    batch: int
    max_staleness: int
    in_flight: int = 0
    ready: int = 0

    def __post_init__(self) -> None:
        if self.batch < 1 or self.max_staleness < 0:
            raise ValueError(f"batch={self.batch} must be at least 1, max_staleness={self.max_staleness} at least 0")

    @property
    def limit(self) -> int:
        """The largest number of rows that may be in generation, in scoring or waiting for training at once."""
        return (self.max_staleness + 1) * self.batch

    @property
    def free(self) -> int:
        """The number of further rows that may be sent out for generation before the pipeline is full."""
        return self.limit - self.in_flight - self.ready

    def admit(self, rows: int) -> bool:
        """Count `rows` as in flight if they fit, all or none; false means wait for `release`."""
        if rows < 1:
            raise ValueError(f"rows={rows} must be at least 1")
        if rows > self.free:
            return False
        self.in_flight += rows
        return True

    def scored(self, rows: int) -> None:
        """Records that the teacher has scored `rows` rows, which now count as ready to train instead of in flight."""
        self._take("in_flight", rows)
        self.ready += rows

    def unready(self, rows: int) -> None:
        """Counts `rows` finished rows as in flight again, because their samples were lost and must be regenerated.

        They still count against the limit on rows in the pipeline.
        """
        self._take("ready", rows)
        self.in_flight += rows

    def release(self, rows: int) -> None:
        """Lets `rows` more rows be sampled. Call it when the step that trained on as many has published weights."""
        self._take("ready", rows)

    def _take(self, name: str, rows: int) -> None:
        have = getattr(self, name)
        if not 0 <= rows <= have:
            raise ValueError(f"{rows} rows leave {name}, which holds {have}")
        setattr(self, name, have - rows)


@dataclass(frozen=True)
class SampleId:
    """Identifies one use of a training row by its epoch and its row index."""

    epoch: int
    row: int


@dataclass(frozen=True)
class RowOrder:
    """Which rows each step trains on: a seeded permutation per epoch, one after the other, cut into batches.

    A batch may span two epochs; only the last batch of all may be short. Every row occurs once in an epoch.

    Each further stream has such an order of its own, which lasts as long as this one, and a step takes its rows from
    all of them. Their rows are numbered on from those of the training set.

    Args:
        rows: rows of the training set.
        batch: rows of it per step.
        epochs: passes over the set.
        seed: of the permutations.
        max_steps: stop after so many steps; none trains all epochs.
        first: index of the first row.
        following: the order of the next stream, which may have a next one in turn.
        chat_starts: the index of each chat's first row, if any chat has several. Chats then take the place of rows in
            the permutation and in `batch`, so that the turns of a chat are trained together and share their prefix.
        stream: the stream of its own rows.
        mix: for each domain, its number of chats and how many of them a step takes. The domains follow each other in
            the table. Each then has its own permutations, and the order lasts until all have had their `epochs`.
    """

    rows: int
    batch: int
    epochs: int
    seed: int
    max_steps: int | None = None
    first: int = 0
    following: RowOrder | None = None
    chat_starts: Sequence[int] = field(default=(), repr=False)
    stream: Stream = TABLE
    mix: Sequence[tuple[int, int]] = ()

    @property
    def chats(self) -> int:
        return len(self.chat_starts) or self.rows

    @property
    def parts(self) -> list[RowOrder]:
        """This `RowOrder` and those chained to it, one for each further stream."""
        return [self, *(self.following.parts if self.following else ())]

    def with_stream(self, stream: Stream, rows: int) -> RowOrder:
        """Returns a copy of this order that also goes through the `rows` examples of `stream`, if it has any."""
        if not (batch := min(rows, stream.rows)):
            return self
        parts, epochs = self.parts, -(-self.steps * batch // rows)
        order = RowOrder(rows, batch, epochs, self.seed, self.steps, parts[-1].first + parts[-1].rows, stream=stream)
        for part in reversed(parts):
            order = replace(part, following=order)
        return order

    def scored(self) -> RowOrder | None:
        """Returns the order of the streams that the teacher scores, with their rows unchanged, or None without any."""
        rest = self.following.scored() if self.following else None
        return replace(self, following=rest) if self.stream.scored else rest

    def stream_of(self, sample_id: SampleId) -> Stream:
        """Returns the stream that a sample comes from."""
        return self.stream if self.following is None or self.owns(sample_id) else self.following.stream_of(sample_id)

    @property
    def steps_per_epoch(self) -> int:
        """The number of steps after which each of this order's own rows has been trained once."""
        return -(-self._length(1) // self.batch) * self.stream.every

    @property
    def rows_per_step(self) -> int:
        """The most rows in a step, over all streams."""
        most_turns = int(np.diff([*self.chat_starts, self.rows]).max()) if self.chats < self.rows else 1
        return self.batch * most_turns + (self.following.rows_per_step if self.following else 0)

    def owns(self, sample_id: SampleId) -> bool:
        """Returns whether a sample's row index lies in this order's own range, and not in a set that is mixed in."""
        return 0 <= sample_id.row - self.first < self.rows

    @property
    def steps(self) -> int:
        all_steps = -(-self._length(self.epochs) // self.batch) * self.stream.every
        return all_steps if self.max_steps is None else min(all_steps, self.max_steps)

    def done(self, step: int) -> dict[str, int]:
        """Returns the order's state for a checkpoint after `step` steps. All rows before `position` are trained."""
        done = {"rows": self.rows, "batch": self.batch, "seed": self.seed, "position": self._position(step)}
        for part in self.parts[1:]:
            done |= {f"{part.stream.name}_rows": part.rows, f"{part.stream.name}_batch": part.batch}
        return done

    def batch_of(self, step: int) -> list[SampleId]:
        """The rows of a step, in order, stream by stream. Raises `IndexError` outside the run."""
        if not 0 <= step < self.steps:
            raise IndexError(f"step {step} of {self.steps}")
        own = [
            row for position in range(self._position(step), self._position(step + 1)) for row in self._rows_at(position)
        ]
        return own + (self.following.batch_of(step) if self.following else [])

    def _position(self, step: int) -> int:
        """Returns the index at which `step` begins in the shuffled data of all epochs, capped at that data's length."""
        return min(-(-step // self.stream.every) * self.batch, self._length(self.epochs))

    def _length(self, epochs: int) -> int:
        """Returns the number of positions after which each chat has been taken `epochs` times at least."""
        if not self.mix:
            return self.chats * epochs
        return self.batch * max(-(-chats * epochs // taken) for chats, taken in self.mix)

    def _chat_at(self, position: int) -> tuple[int, int]:
        """Returns the epoch and the index of the chat at a position."""
        step, slot = divmod(position, self.batch)
        first = 0
        for chats, taken in self.mix or [(self.chats, self.batch)]:
            if slot < taken:
                epoch, offset = divmod(step * taken + slot, chats)
                return epoch, first + int(_permutation(chats, self.seed, epoch, self.first + first)[offset])
            first, slot = first + chats, slot - taken
        raise ValueError(f"the mix {self.mix} does not fill a batch of {self.batch}")

    def _rows_at(self, position: int) -> list[SampleId]:
        epoch, chat = self._chat_at(position)
        starts = self.chat_starts or range(self.rows)
        end = starts[chat + 1] if chat + 1 < self.chats else self.rows
        return [SampleId(epoch, self.first + row) for row in range(starts[chat], end)]


def mix_domains(chats: Sequence[int], shares: Sequence[float | None], batch: int) -> list[tuple[int, int]]:
    """Returns the `RowOrder.mix` of domains with these numbers of `chats`. It is empty if none has a share.

    Domains without a share divide the rest by their sizes. Each domain gets at least one place in a batch.

    Example:
        >>> mix_domains([900, 100, 300], [0.5, None, None], 16)
        [(900, 8), (100, 2), (300, 6)]
    """
    if not any(shares):
        return []
    rest = 1 - sum(filter(None, shares))
    unshared = sum(count for count, share in zip(chats, shares, strict=True) if not share)
    wanted = [batch * (share or rest * count / unshared) for count, share in zip(chats, shares, strict=True)]
    taken = [1] * len(chats)
    for _ in range(batch - len(chats)):
        taken[int(np.argmax(np.subtract(wanted, taken)))] += 1
    return list(zip(chats, taken, strict=True))


def balanced_shards(tokens: list[int], ranks: int) -> list[list[int]]:
    """Splits rows over ranks with balanced token counts, by giving the longest row to the lightest rank first.

    Args:
        tokens: each row's token count.
        ranks: the number of shards.

    Returns:
        For each rank, an ascending list of indices into `tokens`, which may be empty.
    """
    shards: list[list[int]] = [[] for _ in range(ranks)]
    lightest = [(0, rank) for rank in range(ranks)]
    for index in sorted(range(len(tokens)), key=lambda i: (-tokens[i], i)):
        load, rank = heappop(lightest)
        shards[rank].append(index)
        # No rank gets more than its share of the rows, so that micro-batches match.
        if len(shards[rank]) < -(-len(tokens) // ranks):
            heappush(lightest, (load + tokens[index], rank))
    return [sorted(shard) for shard in shards]


class Phase(StrEnum):
    """The current use of GPUs on which rollout engines and learners take turns (`rollout.sleep_mode`)."""

    sampling = "sampling"
    """Engines write a step's trajectories. Teacher actors, which never sleep, score them."""
    evaluating = "evaluating"
    """Engines answer the questions of an evaluation."""
    training = "training"
    """Learners load, score as their own teacher, train, pack the weights, measure drift and save."""


@lru_cache(maxsize=16)
def _permutation(rows: int, seed: int, epoch: int, first: int) -> np.ndarray:
    return np.random.default_rng([seed, epoch, first] if first else [seed, epoch]).permutation(rows)
