"""A model says what it was trained with, and a resumed run takes no other for its own."""

import json
import shutil
from pathlib import Path

import pytest
from adapter_fixture import save_adapter
from safetensors.torch import load_file, save_file
from typer.testing import CliRunner

from raft_ray import __version__
from raft_ray.cli import app
from raft_ray.config import settings
from raft_ray.errors import ConfigError
from raft_ray.runs.trained import FILE, Trained, read_trained
from raft_ray.runs.training_inputs import training_inputs
from raft_ray.storage.hashing import hashed

LIKE_BEFORE = ["data.train=private/train.jsonl", "model.date=2026-01-31"]


def goal(*overrides: str, steps: int = 6, rows: str = "same") -> Trained:
    return Trained(steps, rows, hashed(training_inputs(settings.load("raft", [*LIKE_BEFORE, *overrides]))))


@pytest.fixture
def model(tmp_path: Path) -> Path:
    """The folder of a model of six steps."""
    goal().write(tmp_path)
    return tmp_path


def test_the_model_of_the_last_step_is_finished_and_neither_an_earlier_one_nor_none_nor_one_without_origin(
    model: Path,
) -> None:
    assert goal().is_finished(model)
    assert goal("learner.num_workers=7", "rollout.actors=2", "eval.samples=1", "run.storage=s3://b").is_finished(model)
    assert read_trained(model) == goal()
    assert not goal(steps=9).is_finished(model)
    assert not goal().is_finished(model / "none")
    (model / "none").mkdir()
    assert not goal().is_finished(model / "none")


@pytest.mark.parametrize(
    ("now", "message"),
    [
        (goal("learner.lr=0.5", "distill.top_k=9"), r"^distill\.top_k, learner\.lr: the model in .* other values; put"),
        (goal(rows="other"), r"^data\.train: the model in .* was trained on other rows; put that back"),
        (goal(steps=3), r"^learner\.max_steps: the model in .* for 6 steps, the run would end after 3; "),
    ],
)
def test_a_model_of_something_else_is_refused(model: Path, now: Trained, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        now.is_finished(model)


def test_a_model_that_is_passed_on_tells_nothing_of_its_users_paths(model: Path) -> None:
    text = (model / FILE).read_text()
    assert "private" not in text
    said = json.loads(text)
    assert (said["steps"], said["rows"], said["version"]) == (6, "same", __version__)
    assert said["settings"].keys() == training_inputs(settings.load("raft", LIKE_BEFORE)).keys()


@pytest.mark.parametrize("key", ["model.path", "teacher.path"])
def test_another_model_in_the_same_folder_is_noticed(tmp_path: Path, key: str) -> None:
    (tmp_path / "original").mkdir()
    weights = tmp_path / "original" / "model.safetensors"
    weights.write_bytes(b"one")
    named = f"{key}={tmp_path / 'original'}"
    goal(named).write(tmp_path)
    assert goal(named).is_finished(tmp_path)
    weights.write_bytes(b"two")
    with pytest.raises(ConfigError, match=rf"^files of {key}: the model in .* was trained with other values; put that"):
        goal(named).is_finished(tmp_path)


def test_a_base_that_was_trained_on_since_is_noticed_by_an_evaluation_and_below_an_adapter(
    tmp_path: Path, tiny_model: Path
) -> None:
    base, run = shutil.copytree(tiny_model, tmp_path / "base"), tmp_path / "run"
    adapter = save_adapter(base, tmp_path / "adapter")
    shutil.copytree(base, run / "model")
    goal(f"model.path={base}").write(run / "model")
    settings.save(settings.load("smoke", [f"model.path={base}", f"run.dir={run}"]), run / "config.yaml")
    before = goal(f"model.path={adapter}")
    weights = base / "model.safetensors"
    save_file({name: tensor + 1 for name, tensor in load_file(weights).items()}, base / "new")
    (base / "new").replace(weights)
    assert goal(f"model.path={adapter}") != before
    refused = CliRunner().invoke(app, ["eval", str(run)])
    assert refused.exit_code == 2
    assert "holds another model than the one that the run was trained on" in refused.output
