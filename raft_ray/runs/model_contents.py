"""Records the whole content of a run's local models in `models.json`, so that no changed weight goes unnoticed.

The stored inputs of a stage have a hash of samples of a model's files. This file maps that hash to the hash of all
their bytes, for the models that are large enough for the two to differ.
"""

import json
from collections.abc import Iterable
from pathlib import Path

from raft_ray.errors import ResumeError
from raft_ray.models.locations import model_identity
from raft_ray.storage.files import write_whole
from raft_ray.storage.json_files import read_json

FILE = "models.json"


def changed_models(run_dir: Path, names: Iterable[str]) -> list[str]:
    """Returns the models that differ from those of the run only between the samples."""
    known = _recorded(run_dir)
    return [
        name
        for name in names
        if known and (whole := known.get(model_identity(name, sampled=True))) and whole != model_identity(name)
    ]


def record_models(run_dir: Path, names: Iterable[str]) -> None:
    """Adds the models to the run's record. Raises `ResumeError` if one is no longer what the run has used."""
    names = list(dict.fromkeys(names))
    if changed := changed_models(run_dir, names):
        raise ResumeError(
            f"{changed[0]}: holds other weights than when the run began; put those back, or start a new run with "
            "--run-dir"
        )
    known = _recorded(run_dir)
    identities = {model_identity(name, sampled=True): model_identity(name) for name in names}
    if new := {sampled: whole for sampled, whole in identities.items() if sampled != whole and sampled not in known}:
        write_whole(run_dir / FILE, json.dumps(known | new, indent=1) + "\n")


def _recorded(run_dir: Path) -> dict[str, str]:
    known: dict[str, str] = read_json(run_dir / FILE) if (run_dir / FILE).exists() else {}
    return known
