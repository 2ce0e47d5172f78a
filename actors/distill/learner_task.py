"""What the driver gives every learner rank."""

from dataclasses import dataclass
from typing import Any, NamedTuple

import ray

from actors.distill.storage import Storage
from actors.runtime.remote import for_bytes
from raft_ray.config import TrainingPlan
from raft_ray.distill.order import RowOrder
from raft_ray.runs.trained import Trained


class TableRefs(NamedTuple):
    """Ray object references to the tokenised training set and the optional validation set.

    They travel as the list `LearnerTask.table`, because Ray does not resolve references in a list.
    """

    rows: ray.ObjectRef
    validation: ray.ObjectRef | None = None


@dataclass
class LearnerTask:
    """The inputs of every training worker: plan, model folder, data, pipeline actor and checkpoint storage."""

    plan: TrainingPlan
    folder: str
    table: list[ray.ObjectRef]
    """References of the encoded training rows, of all streams, and of the validation set, if any."""
    pipeline: Any
    order: RowOrder
    settings: dict[str, Any]
    """The settings that affect the trained model, from `training_inputs`."""
    run_dir: str
    node: str
    """Id of the node that holds the run folder; the finished model is written there."""
    storage: Storage
    """The checkpoint storage, which every node must reach."""
    start: str | None
    """The name of the checkpoint to resume from, if any."""
    step: int
    """The number of steps completed at that checkpoint."""
    trained: Trained
    """Provenance saved with the model: steps, data hash and settings hash."""
    checkpoint_bytes: int = 0
    """About how large a checkpoint is."""
    may_fall_back: bool = False
    """Whether `auto` chose the weight sync, so that the driver retries with the fallback if the first push fails."""
    bases: ray.ObjectRef | None = None
    """The bases of `distill.damping`, if that is on."""

    @property
    def checkpoint_grace(self) -> float:
        """The seconds that an interrupted or failing training waits for its checkpoint to be saved.

        This is `learner.checkpoint_grace`, scaled up for large checkpoints.
        """
        return round(for_bytes(self.plan.learner.checkpoint_grace, self.checkpoint_bytes), 1)
