"""What travels from rollout actors through the teacher to the learners: numpy, so that Ray shares its memory.

Shapes: L response tokens, K tokens kept by the teacher.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import numpy as np

from raft_ray.distill.order import SampleId

if TYPE_CHECKING:
    from raft_ray.models.prompts import EncodedRow


@dataclass(frozen=True)
class RolloutBatch:
    """The unit of work of a rollout actor: some rows of one step."""

    step: int
    index: int
    """Number of the rollout batch within its step."""
    sample_ids: tuple[SampleId, ...]
    failures: int = 0
    """Engines that died on these rows."""
    merged: tuple[RolloutBatch, ...] = ()
    """The batches of several steps whose rows these are, if they are sampled in one call. `step` is the earliest."""

    @property
    def parts(self) -> tuple[RolloutBatch, ...]:
        """The batches of single training steps that were merged into this one, or only this batch if none were."""
        return self.merged or (self,)

    def __str__(self) -> str:
        return f"rollout batch {self.index} of step {self.step}"

    def seed(self, run_seed: int) -> int:
        """Seed of the rollout batch's sampling: the same wherever and whenever it is generated."""
        return int(np.random.SeedSequence([run_seed, self.step, self.index]).generate_state(1)[0])


@dataclass(frozen=True)
class SampleInfo:
    """The metadata of a sampled response, such as its length. The tokens themselves stay in Ray's object store."""

    sample_id: SampleId
    version: int
    """The weight version that sampled it, or the oldest version if the weights changed during sampling."""
    length: int
    """Response tokens."""
    truncated: bool
    """A token limit ended it."""
    rollout: str
    """The actor that sampled it."""
    target_bytes: int = 0
    """The size of the teacher's targets. Like `teacher_mass`, it is 0 until the sample is scored."""
    teacher_mass: float = 0.0
    """Mean over tokens of the probability that the teacher gives its own top K."""
    versions: tuple[tuple[int, int], ...] = ()
    """`(version, first token)` of each span between updates, where it crossed one (`sync.in_flight`)."""


@dataclass(frozen=True)
class Trajectory:
    """The token ids and metadata of the response that the student generated for one training row (Eq. 6)."""

    info: SampleInfo
    """The sample's metadata, without the fields that scoring fills in."""
    token_ids: np.ndarray
    """[L] int32, verbatim; the end-of-turn token included if it was sampled."""


@dataclass(frozen=True)
class Sample:
    """A student's response with the teacher's top-K log-probabilities: all that training needs beside the row."""

    trajectory: Trajectory
    teacher_ids: np.ndarray
    """[L, K] int32."""
    teacher_logprobs: np.ndarray
    """[L, K] float16 log-probabilities at temperature 1. K = min(distill.top_k, V)."""

    def info(self, topk_mass: float) -> SampleInfo:
        """Returns the trajectory's metadata with the targets' size and the teacher's mean top-K probability filled
        in."""
        nbytes = self.teacher_ids.nbytes + self.teacher_logprobs.nbytes  # 6·K per token
        return replace(self.trajectory.info, target_bytes=nbytes, teacher_mass=topk_mass)


def given_trajectories(batch: RolloutBatch, table: Mapping[int, EncodedRow], version: int) -> list[Trajectory]:
    """Builds trajectories from stored answers instead of sampling them.

    They are labelled with the newest weight `version`, although they do not depend on the weights.
    """
    made = []
    for each in batch.sample_ids:
        end = table[0].answer[-1:]  # Every answer that no token limit has cut off ends with this token.
        answer = np.asarray(table[each.row].response or table[each.row].answer, dtype=np.int32)
        made.append(Trajectory(SampleInfo(each, version, len(answer), bool(end and answer[-1] not in end), ""), answer))
    return made


def with_tokens(spans: list[tuple[int, int]], length: int) -> list[tuple[int, int]]:
    """Returns the `spans` of those weight versions that generated at least one token of a response.

    The weights may be updated while a response is generated. Each span is `(weight version, index of its first token)`,
    and `length` > 0 is the response's token count.

    A span is empty if the response had ended, or had not begun, while that weight version was loaded.
    """
    ends = [start for _, start in spans[1:]] + [length]
    return [span for span, end in zip(spans, ends, strict=True) if span[1] < min(end, length)]
