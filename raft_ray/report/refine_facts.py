"""Collects counts, histograms and samples of the refined rows in one pass over their files.

Memory does not grow with the number of rows. `docs/files.md` ("A refined row") lists the columns.
"""

import math
import random
from collections import Counter, defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from raft_ray.refine.gap import KINDS, VALUES
from raft_ray.refine.schema import OFF, UNSOLVED, answer_source, part_files, read_refined

Record = dict[str, Any]

COLUMNS = ["row", "prompt", "answer", "rewrite", "similarity", "accepted", "refused", "candidates", "fused"]
"""The columns that the reports read."""

NEAREST = 4
"""Rows kept on each side of τ."""
SAMPLES = 4
"""Rows kept of each kind: accepted, and refused, by reason."""
LEAST_LIKELIHOOD = -20.0
"""The histograms clip log-likelihoods below this value, in nats per token."""


class Histogram:
    """How many values fell into each of `bins` bins of equal width over [low, high]. Values outside count in the first
    or the last bin; those that are not finite do not count."""

    def __init__(self, low: float, high: float, bins: int) -> None:
        self.low, self.width = low, (high - low) / bins
        self.bins = [0] * bins

    def add(self, value: float | None) -> None:
        """Counts a value, unless it is None or not finite."""
        if value is not None and math.isfinite(value):
            # Rounded, so that 0.8 falls into the bin that begins at 0.8.
            place = math.floor(round((value - self.low) / self.width, 9))
            self.bins[min(len(self.bins) - 1, max(0, place))] += 1

    @property
    def total(self) -> int:
        return sum(self.bins)

    @property
    def middles(self) -> list[float]:
        """The value in the middle of each bin."""
        return [self.low + (place + 0.5) * self.width for place in range(len(self.bins))]


def used_range(many: Sequence[Histogram], every: int = 1) -> slice:
    """Returns the range of bins that any of the histograms uses, widened to multiples of `every`.

    The histograms must have the same bins.
    """
    used = [place for place, counts in enumerate(zip(*(one.bins for one in many), strict=True)) if any(counts)]
    return slice(used[0] // every * every, math.ceil((used[-1] + 1) / every) * every) if used else slice(0, 0)


class Reservoir[T]:
    """A uniform sample of at most `size` items, in their original order. It is deterministic for a given seed."""

    def __init__(self, size: int, seed: int = 0) -> None:
        self._size, self._random, self._offered = size, random.Random(seed), 0
        self.items: list[T] = []

    def offer(self, item: T) -> None:
        """Offers an item to the sample. Once the sample is full, the item may replace a random earlier one."""
        self._offered += 1
        if len(self.items) == self._size:
            place = self._random.randrange(self._offered)
            if place >= self._size:
                return
            del self.items[place]
        self.items.append(item)


class Facts:
    """Accumulates the report's statistics on how stage 1 rewrote the training answers.

    `tau` is the cosine similarity to the gold answer that a rewrite needs (Eq. 3). Unless it is None, rows near it are
    kept as samples.
    """

    def __init__(self, tau: float | None) -> None:
        self.tau = tau
        self.rows = 0
        self.rewritten = 0
        self.accepted = 0
        self.unwritten: Counter[str] = Counter()
        """The number of rows whose requested rewrite never arrived, by reason, such as a failed endpoint."""
        self.refused: Counter[str] = Counter()
        """Rewritten rows that were not accepted, by reason."""
        self.sources: Counter[str] = Counter()
        """The number of rows by the source of the answer that training uses."""
        self.candidates: Counter[str] = Counter()
        """`judged` and `refused` (by a guard, or by every judge) candidates."""
        self.similarity = {name: Histogram(-1, 1, bins=100) for name in ("accepted", "refused")}
        self.scores: dict[str, Histogram] = {}
        """The histogram of each judge's scores."""
        self.likelihood = {kind: Histogram(LEAST_LIKELIHOOD, 0, bins=100) for kind in KINDS}
        self._samples: defaultdict[str | None, Reservoir[Record]] = defaultdict(lambda: Reservoir(SAMPLES))
        self.nearest: tuple[list[Record], list[Record]] = ([], [])
        """The rows nearest to τ: below it, and at it or above; the nearest first."""

    def add(self, row: Record) -> None:
        """Adds one row of `RUN/refined` to the statistics. It must have the fields listed in `COLUMNS`."""
        self.rows += 1
        self.sources[answer_source(row)] += 1
        if row["refused"] == OFF:
            return
        if row["rewrite"] is None:
            self.unwritten[row["refused"]] += 1
            return
        self.rewritten += 1
        if row["accepted"]:
            self.accepted += 1
        else:
            self.refused[row["refused"]] += 1
        self._samples[row["refused"]].offer(row)
        self.similarity["accepted" if row["accepted"] else "refused"].add(row["similarity"])
        if (tau := self.tau) is not None and row["similarity"] is not None:
            side = self.nearest[row["similarity"] >= tau]
            side.append(row)
            side.sort(key=lambda one: abs(one["similarity"] - tau))
            del side[NEAREST:]
        for candidate in row["candidates"] or []:
            scores = candidate["scores"] or []
            found = {score["judge"]: score["score"] for score in scores if score["score"] is not None}
            for judge, value in found.items():
                self.scores.setdefault(judge, Histogram(0, 1, bins=20)).add(value)
            self.candidates["judged" if found else "refused"] += 1

    def samples(self, accepted: int, refused: int, reasons: int | None = None) -> list[Record]:
        """Returns `accepted` random accepted rows by falling cosine, then `refused` random rows per refusal reason.

        Only the `reasons` most common reasons are included, or all if it is None.
        """
        rows = sorted(self._samples[None].items[:accepted], key=lambda row: -(row["similarity"] or 0.0))
        for reason, _ in self.refused.most_common(reasons):
            rows += self._samples[reason].items[:refused]
        return rows

    @property
    def unsolved(self) -> int:
        """The number of problems without a solution, which are not trained."""
        return self.refused[UNSOLVED] + self.unwritten[UNSOLVED]

    def unscored(self, judge: str) -> int:
        """Returns the number of candidate answers that another judge scored but `judge` did not."""
        return self.candidates["judged"] - self.scores[judge].total


def read_facts(folder: Path, tau: float | None) -> Facts | None:
    """Returns the statistics of `RUN/refined`, or None without part files. Raises `DataError` for a broken file."""
    parts = part_files(folder)
    if not parts:
        return None
    facts = Facts(tau)
    for row in read_refined(parts, COLUMNS):
        facts.add(row)
    if (folder / VALUES).exists():
        for row in read_refined([folder / VALUES], list(KINDS)):
            for kind in KINDS:
                facts.likelihood[kind].add(row[kind])
    return facts
