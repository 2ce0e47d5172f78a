"""What a model folder was trained with: `raft_ray.json` beside its weights.

The file distinguishes a run's finished model from one trained for fewer steps, on other rows or with other settings.
Settings are stored as hashes, so that sharing a model does not reveal its user's paths.
"""

import json
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from raft_ray import __version__
from raft_ray.config.resume import changed, implied_values
from raft_ray.errors import RaftError, ResumeError
from raft_ray.storage.files import write_whole
from raft_ray.storage.hashing import hashed
from raft_ray.storage.json_files import read_json

FILE = "raft_ray.json"


@dataclass(frozen=True)
class Trained:
    """The provenance saved with a model in `raft_ray.json`: steps, data hash and settings hashes."""

    steps: int
    """Optimizer steps."""
    rows: str
    """`rows_digest` of the training set."""
    settings: Mapping[str, str]
    """The beginning of the SHA-256 of each key's value, for the keys that decide what model comes out."""
    version: str = __version__
    """The version of raft-ray that trained the model."""
    weights_of: int | None = None
    """The step whose weights these are, where they need not be the last one's (`eval.keep`, `eval.patience`)."""
    why: str | None = None
    """The reason why the weights of step `weights_of` were chosen."""

    @property
    def kept_step(self) -> int:
        """The step whose weights the model has. It is 0 for the original weights."""
        return self.steps if self.weights_of is None else self.weights_of

    def write(self, folder: Path) -> None:
        said = {key: value for key, value in asdict(self).items() if value is not None}
        write_whole(folder / FILE, json.dumps(said, indent=1) + "\n")

    def is_finished(self, model: Path, unused: Collection[str] = ()) -> bool:
        """Returns whether `model` holds this training's final model. False if it is missing or has fewer steps.

        Args:
            unused: the keys to ignore, because this training does not use them.

        Raises:
            ResumeError: if the model was trained on other rows, with other settings or for more steps.
        """
        found = read_trained(model)
        if found is None and (model / "config.json").exists():
            raise ResumeError(f"{model}: has no {FILE}, so a training would replace it; put that back, or move it away")
        if found is None:
            return False
        anew = "put that back, or start a new run with --run-dir"
        if keys := changed(found.settings, self.settings, unused, hashed(implied_values())):
            raise ResumeError(f"{', '.join(sorted(keys))}: the model in {model} was trained with other values; {anew}")
        if found.rows != self.rows:
            raise ResumeError(f"data.train: the model in {model} was trained on other rows; {anew}")
        if found.steps > self.steps:
            raise ResumeError(
                f"learner.max_steps: the model in {model} was trained for {found.steps} steps, the run would end after "
                f"{self.steps}; {anew}"
            )
        return found.steps == self.steps


def read_trained(model: Path) -> Trained | None:
    """Reads a model folder's `raft_ray.json`, which records the training's steps, data hash and settings hashes.

    Returns None if there is no model, or raft-ray did not train it. Raises `RaftError` if the file is unreadable.
    """
    if not (model / FILE).exists():
        return None
    value: Any = read_json(model / FILE, "put that file back as it was, and make it readable")
    try:
        return Trained(**value)
    except TypeError as error:
        raise RaftError(f"{model / FILE}: not written by raft-ray; put that file back as it was") from error
