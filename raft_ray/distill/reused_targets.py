"""Spares the teacher the responses that it has scored before.

Stored responses (`replay_kl`, neighbours, `off_policy`) are scored once, in fixed groups, and kept in the user's cache.
Which rows share a forward pass decides how its results are rounded, so fixed groups give a restarted teacher the same
bits.

A sampled response is kept if it is exactly the row's answer, which the student repeats once it has learned the row. The
teacher reads that answer, so its targets serve every wording of the question. A hit changes the rounding of the other
rows, so sampled responses are kept only with `sync.max_staleness` above 0, where no run is repeated bit for bit.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from raft_ray.config import Response, TrainingPlan
from raft_ray.config.training_plan import Objective
from raft_ray.distill.pass_sizes import scoring_tokens
from raft_ray.distill.teacher import TopK, score, teacher_prompt
from raft_ray.distill.trajectory import Trajectory
from raft_ray.models.prompts import EncodedRow, row_in_epoch
from raft_ray.storage.hashing import text_seed
from raft_ray.storage.user_cache import reused_arrays

MAX_BYTES = 2**29
"""The most host memory that a teacher's kept targets take."""
BYTES_PER_TARGET = 6
"""The size of a token's id and log-probability."""
GROUP_ROWS = 8
"""The mean number of stored responses in a group."""

_Key = tuple[int, tuple[int, ...]]
"""A row's index and a response's token ids."""


class ReusingTeacher:
    """Computes the teacher's top-K targets, and reuses those of responses that recur.

    Args:
        model: the frozen teacher.
        table: the encoded training rows by index.
        identity: identifies the teacher's weights and arithmetic in the user's cache.
    """

    def __init__(self, model: Any, plan: TrainingPlan, table: Mapping[int, EncodedRow], identity: Any) -> None:
        self._model, self._plan, self._table, self._identity = model, plan, table, identity
        self._known: dict[_Key, TopK] = {}
        self._groups = {(row.row, row.response): group for group in stored_groups(plan, table) for row in group}
        self._free_tokens = _room(plan.objective) - sum(len(response) for _, response in self._groups)

    def __call__(self, trajectories: Sequence[Trajectory], top_k: int | None = None) -> list[TopK]:
        """Returns the targets of each trajectory, in order. `top_k` replaces the plan's K for sampled responses."""
        top_k = self._plan.objective.top_k if top_k is None else top_k
        keys = [self._key(each) for each in trajectories]
        for key in keys:
            if key and key not in self._known and key in self._groups:
                self._score_group(self._groups[key])
        found = {place: self._known[key] for place, key in enumerate(keys) if key in self._known}
        missing = {place: each for place, each in enumerate(trajectories) if place not in found}
        prompts = [teacher_prompt(self._table, each.info.sample_id, self._plan) for each in missing.values()]
        responses, tokens = (
            [each.token_ids for each in missing.values()],
            scoring_tokens(self._plan.teacher, self._model),
        )
        found |= zip(missing, score(self._model, prompts, responses, top_k=top_k, tokens=tokens), strict=True)
        for place in missing:
            if (key := keys[place]) and len(key[1]) <= self._free_tokens:
                ids, logprobs, mass = found[place]
                self._known[key] = ids.copy(), logprobs.copy(), mass  # A view would keep its whole forward pass.
                self._free_tokens -= len(ids)
        return [found[place] for place in range(len(trajectories))]

    def _key(self, trajectory: Trajectory) -> _Key | None:
        """Returns the key under which a trajectory's targets are kept, or None if they are always computed anew."""
        plan, sample = self._plan, trajectory.info.sample_id
        response = trajectory.token_ids.tolist()
        wording = row_in_epoch(self._table, sample.row, sample.epoch)
        # The targets of a row with a stored response serve all its wordings.
        index = sample.row if self._table[sample.row].response else wording.row
        if (key := (index, tuple(response))) in self._groups:
            return key
        if not (plan.sync.max_staleness and plan.shows_reference) or plan.teacher.reference_dropout:
            return None
        return (sample.row, tuple(response)) if response == wording.answer[: len(response)] else None

    def _score_group(self, rows: list[EncodedRow]) -> None:
        arrays = group_targets(self._model, self._plan, self._identity, rows)
        start = 0
        for row, mass in zip(rows, arrays["masses"], strict=True):
            own = slice(start, start + len(row.response))
            self._known[row.row, row.response] = arrays["ids"][own], arrays["logprobs"][own], float(mass)
            start = own.stop


def stored_groups(plan: TrainingPlan, table: Mapping[int, EncodedRow]) -> list[list[EncodedRow]]:
    """Cuts the rows that have a stored response into groups, as far as their targets fit into memory.

    A hash of a row's prompt decides whether a group ends with it. Runs on different tables leave different general
    questions out, and still have most groups in common.
    """
    scores_answers = plan.table.response is Response.stored and not plan.shows_reference
    groups: list[list[EncodedRow]] = []
    by_prompt: dict[tuple[int, ...], list[EncodedRow]] = {}
    free_tokens, last = _room(plan.objective), None
    for row in table.values():
        if scores_answers and row.teacher_prompt and not row.response:
            row = replace(row, response=tuple(row.answer))
        if not 0 < len(row.response) <= free_tokens:
            continue
        free_tokens -= len(row.response)
        # A repeated row joins its first copy, with which it shares the forward pass.
        if (prompt := tuple(row.prompt)) not in by_prompt:
            if last is None or last.stream != row.stream or text_seed(str(last.prompt)) % GROUP_ROWS == 0:
                groups.append([])
            by_prompt[prompt], last = groups[-1], row
        by_prompt[prompt].append(row)
    return groups


def group_targets(model: Any, plan: TrainingPlan, identity: Any, rows: Sequence[EncodedRow]) -> dict[str, np.ndarray]:
    """Returns the concatenated `ids`, `logprobs` and `masses` of a group of stored responses, by way of the cache."""
    prompts = [row.teacher_prompt for row in rows]
    responses = [row.response for row in rows]
    top_k, tokens = plan.objective.top_k, plan.teacher.planned_tokens

    def compute() -> dict[str, np.ndarray]:
        scored = score(model, prompts, list(map(np.array, responses)), top_k=top_k, tokens=tokens)
        ids, logprobs, masses = zip(*scored, strict=True)
        return {"ids": np.concatenate(ids), "logprobs": np.concatenate(logprobs), "masses": np.array(masses)}

    return reused_arrays(["targets", identity, [top_k, tokens, plan.learner.share_prompt], prompts, responses], compute)


def _room(objective: Objective) -> int:
    """Returns the number of response tokens whose targets a teacher may keep."""
    return MAX_BYTES // (BYTES_PER_TARGET * objective.top_k)
