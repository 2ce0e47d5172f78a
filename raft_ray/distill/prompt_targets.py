"""Makes a teacher's targets from the log-probabilities of a prompt's tokens, as vLLM's engines and servers give them.

Shapes: N tokens of a sequence, L tokens of its response, K tokens kept by the teacher.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol

import numpy as np

from raft_ray.config import TrainingPlan
from raft_ray.distill.teacher import TopK, teacher_prompt
from raft_ray.distill.trajectory import Trajectory
from raft_ray.models.prompts import EncodedRow

type Logprobs = tuple[np.ndarray, np.ndarray]
"""Token ids and their log-probabilities, each [N - 1, K]. Row t is for the token after the first t + 1."""


class PromptReader(Protocol):
    """Reads the log-probabilities of given token ids from a vLLM engine or a server."""

    def __call__(self, sequences: Sequence[list[int]], count: int, /) -> list[Logprobs]:
        """Returns the `count` likeliest tokens at each position, or the sequence's own token if `count` is 0."""


def prompt_targets(
    read: PromptReader,
    context: int,
    plan: TrainingPlan,
    table: Mapping[int, EncodedRow],
    trajectories: Sequence[Trajectory],
    top_k: int,
) -> list[TopK]:
    """Returns the targets of each trajectory, from a teacher that holds `context` tokens.

    vLLM must have room to generate a token, so the last token of a sequence that fills the context gets no target.
    """
    prompts = [teacher_prompt(table, each.info.sample_id, plan) for each in trajectories]
    sequences = [[*prompt, *each.token_ids.tolist()] for prompt, each in zip(prompts, trajectories, strict=True)]
    scored = read([sequence[: context - 1] for sequence in sequences], top_k)
    found = []
    for prompt, sequence, (ids, logprobs) in zip(prompts, sequences, scored, strict=True):
        missing = ((0, len(sequence) - 1 - len(ids)), (0, 0))
        ids_LK = np.pad(ids, missing)[len(prompt) - 1 :]
        logprobs_LK = np.pad(logprobs, missing, constant_values=-np.inf)[len(prompt) - 1 :]
        mass = float(np.exp(logprobs_LK).sum(-1).mean())
        found.append((ids_LK.astype(np.int32), logprobs_LK.astype(np.float16), mass))
    return found
