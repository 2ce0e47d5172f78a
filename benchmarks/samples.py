"""Made-up rows of random tokens and what a rollout and a teacher made of them: the data of a training step."""

import numpy as np

from raft_ray.distill.order import SampleId
from raft_ray.distill.trajectory import Sample, SampleInfo, Trajectory
from raft_ray.models.prompts import EncodedRow


def make_samples(
    count: int, *, prompt: int, answer: int, response: int, vocabulary: int, kept: int
) -> tuple[list[EncodedRow], list[Sample]]:
    """`count` rows, with so many tokens of each part, and their samples with the teacher's top `kept`."""
    random, kept = np.random.default_rng(0), min(kept, vocabulary)

    def ids(length: int) -> list[int]:
        return random.integers(3, vocabulary, length).tolist()

    rows = [EncodedRow(i, ids(prompt), ids(answer), ids(prompt)) for i in range(count)]
    samples = [
        Sample(
            Trajectory(SampleInfo(SampleId(0, i), 0, response, False, ""), np.asarray(ids(response), dtype=np.int32)),
            random.integers(0, vocabulary, (response, kept)).astype(np.int32),
            np.log(random.dirichlet(np.ones(kept), response)).astype(np.float16),
        )
        for i in range(count)
    ]
    return rows, samples
