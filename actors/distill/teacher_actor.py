"""The teacher actor: the frozen original model, or the teachers that are named, which score the student's tokens.

A restart changes no result. Gets trajectories as an object reference and returns one object per row, so that
learners fetch just their own rows and nothing passes through the pipeline.
"""

import time
from pathlib import Path

from actors.runtime.cluster import here, log_to_file, starting_threads
from actors.runtime.freed_memory import released_if_long
from raft_ray.config import TrainingPlan
from raft_ray.config.training_plan import Teacher
from raft_ray.distill.give_aways import without_give_aways
from raft_ray.distill.trajectory import Sample, Trajectory
from raft_ray.models.prompts import EncodedRows
from raft_ray.system.announce import announce


class TeacherActor:
    """A Ray actor that computes the frozen teacher's top-k log-probabilities on the student's responses.

    Args:
        folder: the student's original model.
        table: the tokenised training examples, with the teacher's prompts.
        teachers: the folder of each teacher that is no server, as the driver has found it.
    """

    def __init__(
        self,
        plan: TrainingPlan,
        folder: str,
        table: EncodedRows,
        name: str,
        run_dir: str,
        teachers: dict[Teacher, str],
    ) -> None:
        log_to_file(Path(run_dir), name)
        import torch

        from actors.distill.teacher_loading import load_teachers

        self.name, self._table = name, table
        with starting_threads(plan.teacher.threads):
            self._score = load_teachers(plan, folder, teachers, table)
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
                targets = self._score(batch)
            for trajectory, (ids, logprobs, mass) in zip(batch, targets, strict=True):
                samples.append(without_give_aways(Sample(trajectory, ids, logprobs), self._table))
                infos.append(samples[-1].info(mass))
        return [(infos, time.perf_counter() - start), *samples]
