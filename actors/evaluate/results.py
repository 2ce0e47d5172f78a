"""Writes `eval.json`, and finds which of its results a resumed run can reuse."""

import json
from pathlib import Path
from typing import Any

from raft_ray import models as sources
from raft_ray.compat.old_evaluations import has_frames
from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.data import Row
from raft_ray.errors import ConfigError, ResumeError
from raft_ray.evaluate.ifeval import measure_against_base
from raft_ray.evaluate.tasks import add_retention
from raft_ray.evaluate.versions import SCORER
from raft_ray.report.inputs import Blocks, read_evaluation
from raft_ray.runs.stage_inputs import evaluation_inputs
from raft_ray.runs.trained import read_trained
from raft_ray.storage.files import write_whole
from raft_ray.storage.hashing import hashed
from raft_ray.storage.open_evaluation import awaited_models, end_evaluation


def measured_before(run_dir: Path, folders: dict[str, str]) -> Blocks:
    """Returns the reusable results in `eval.json`, omitting failed and changed models; empty if the base has
    changed."""
    path = run_dir / "eval.json"
    blocks = read_evaluation(path)["methods"] if path.exists() else {}
    if unknown := [name for name in folders if name in blocks and not blocks[name].keys() & {"identity", "failed"}]:
        raise ResumeError(f"{path}: does not say which model {unknown[0]} is; move it away to measure all models anew")
    same = {
        name: block
        for name, block in blocks.items()
        if "failed" not in block and (name not in folders or _is_of(block, folders[name]))
    }
    if has_frames(blocks) and not folders.keys() <= same.keys():
        return {}  # A further model would be asked other questions.
    return same if "base" in same or "base" not in blocks else {}


def _is_of(block: dict[str, Any], folder: str) -> bool:
    """Returns whether a block of `eval.json` is of the model in `folder`. Earlier releases stored samples."""
    return block.get("identity") in (sources.model_identity(folder), sources.model_identity(folder, sampled=True))


def described(folder: str) -> dict[str, Any]:
    """Returns the fields that identify a model in `eval.json`, including its step if an evaluation selected it."""
    made = read_trained(Path(folder))
    chosen = {"weights_of": made.weights_of, "why": made.why} if made and made.weights_of is not None else {}
    return {"model": shown(folder), "identity": sources.model_identity(folder), "scorer": SCORER, **chosen}


def write_evaluation(
    run_dir: Path, config: Config, test_rows: list[Row] | None, methods: dict[str, dict[str, Any]], **facts: Any
) -> dict[str, Any]:
    """Compares each model with the base, writes `eval.json`, and returns its content."""
    measure_against_base(methods)
    add_retention(methods)
    result = {**facts, "inputs": input_hashes(config, test_rows), "methods": methods}
    write_whole(run_dir / "eval.json", json.dumps(result, indent=1, ensure_ascii=False), errors="replace")
    end_evaluation(run_dir)
    return result


def input_hashes(config: Config, test_rows: list[Row] | None) -> dict[str, str]:
    """Returns the `inputs` of `eval.json`, by which a resumed run tells whether that file is still valid."""
    return hashed(evaluation_inputs(config, test_rows), repr)


def check_same_models(run_dir: Path, folders: dict[str, str]) -> None:
    """Raises `ConfigError` if a resumed `raft-ray eval` names different or fewer models than it began with."""
    path, anew = run_dir / "eval.json", "choose another folder with --run-dir"
    if path.exists():
        ours = {name: shown(folder) for name, folder in folders.items()}
        known = read_evaluation(path)["methods"]
        theirs = {name: block.get("model") for name, block in known.items()}
        is_same = known.keys() == folders.keys() and all(_is_of(known[name], folders[name]) for name in known)
        if ours != theirs and not is_same:
            raise ConfigError(
                f"{path}: has results for {', '.join(map(str, theirs.values()))}, not for {', '.join(ours.values())}; "
                f"remove that file to measure anew, or {anew}"
            )
    for name in ("base", "model"):
        if name in awaited_models(run_dir) and name not in folders:
            raise ConfigError(f"--resume: the evaluation in {run_dir} was begun with a --{name}; repeat it, or {anew}")


def check_inputs(config: Config, test_rows: list[Row] | None) -> None:
    """Raises `ConfigError` if a resumed evaluation's questions, prompts or judges have changed."""
    path = Path(config.run.dir) / "eval.json"
    if not (config.run.resume and path.exists()):
        return
    stored, ours = read_evaluation(path), input_hashes(config, test_rows)
    known = stored.get("inputs", {})
    known.pop("eval.mmlu", None)  # Earlier releases took MMLU themselves.
    if has_frames(stored["methods"]):
        known.pop("data.test", None)
    if changed := [key for key, value in known.items() if ours.get(key) != value]:
        raise ConfigError(
            f"{', '.join(changed)}: the content has changed since {path} was measured; put the old content back, or "
            "remove that file to measure all models anew"
        )
