"""The teacher actor: the frozen original model, which reads the reference answer and scores the student's tokens.

A restart changes no result. Gets trajectories as an object reference and returns one object per row, so that
learners fetch just their own rows and nothing passes through the pipeline.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING

from actors.runtime.cluster import here, log_to_file, starting_threads
from actors.runtime.freed_memory import released_if_long
from raft_ray.config import Config
from raft_ray.distill.trajectory import Sample, Trajectory
from raft_ray.models.prompts import EncodedRows
from raft_ray.system.announce import announce

if TYPE_CHECKING:
    from raft_ray.distill.teacher import TopK


class TeacherActor:
    """A Ray actor that computes the frozen teacher's top-k log-probabilities on the student's responses.

    `folder` holds the teacher model. `table` holds the tokenised training examples, with the teacher's prompts.
    """

    def __init__(self, config: Config, folder: str, table: EncodedRows, name: str, run_dir: str) -> None:
        log_to_file(Path(run_dir), name)
        import torch

        from raft_ray.distill.reused_targets import ReusingTeacher
        from raft_ray.distill.target_cache import cached_targets
        from raft_ray.distill.teacher import load_teacher
        from raft_ray.models.output_identity import output_identity

        self.name, self._config, self._table = name, config, table
        with starting_threads(config.teacher.threads):
            self._model = load_teacher(config, folder, on_gpu=config.teacher.num_gpus > 0)
        self._cached = cached_targets(self._model, config, table)
        self._score = ReusingTeacher(self._model, config, table, output_identity(self._model, folder))
        torch.set_grad_enabled(False)

    def ready(self) -> str:
        """Returns the actor's host name. Callers use it to wait until the teacher model is loaded."""
        return here()

    def score(self, trajectories: list[Trajectory], *more: list[Trajectory]) -> list[object]:
        """Computes the teacher's top-k token ids and log-probabilities at every token of the student's responses.

        `more` holds further rollout batches. Each has its own forward passes, so that its targets do not depend on
        the others.

        Returns `[(infos, seconds), sample, sample, ...]`: all responses' metadata with the time taken, and then one
        `Sample` per response.
        """
        announce(self.name, "scoring")
        start = time.perf_counter()
        infos, samples = [], []
        for batch in (trajectories, *more):
            with released_if_long():
                targets = self._targets(batch)
            for trajectory, (ids, logprobs, mass) in zip(batch, targets, strict=True):
                samples.append(Sample(trajectory, ids, logprobs))
                infos.append(samples[-1].info(mass))
        return [(infos, time.perf_counter() - start), *samples]

    def _targets(self, batch: list[Trajectory]) -> list[TopK]:
        from raft_ray.distill.teacher import teacher_prompt

        if self._cached is None:
            return self._score(batch)
        prompts = [tuple(teacher_prompt(self._table, each.info.sample_id, self._config)) for each in batch]
        return list(map(self._cached, prompts, (tuple(each.token_ids.tolist()) for each in batch)))
