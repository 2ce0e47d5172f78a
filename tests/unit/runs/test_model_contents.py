"""A change of any weight gives a model another identity, and a run that has used the model notices it."""

import json

import pytest

from actors.evaluate.results import described, measured_before
from raft_ray.config import settings
from raft_ray.errors import ConfigError, ResumeError
from raft_ray.generation.named_models import generator_identity
from raft_ray.models.locations import model_identity
from raft_ray.runs.model_contents import record_models
from raft_ray.runs.training_inputs import check_same_base

MIB = 1 << 20


@pytest.fixture
def model(tiny_model, tmp_path):
    folder = tiny_model.copy(tmp_path / "large")
    with (folder / "more.safetensors").open("wb") as file:
        file.truncate(100 * MIB)
    return folder


def change_between_the_samples(model):
    before = model_identity(str(model), sampled=True)
    with (model / "more.safetensors").open("r+b") as file:
        file.seek(2 * MIB)
        file.write(b"\x01")
    assert model_identity(str(model), sampled=True) == before


def test_one_changed_byte_changes_the_keys_of_cached_answers(model):
    config = settings.load("raft", [f"model.path={model}"])
    before = model_identity(str(model)), generator_identity(config, "self")
    change_between_the_samples(model)

    assert model_identity(str(model)) != before[0]
    assert generator_identity(config, "self") != before[1]


def test_a_run_refuses_a_model_with_one_changed_byte(model, tmp_path):
    config = settings.load("raft", [f"model.path={model}"])
    for _ in range(2):
        record_models(tmp_path, [str(model)])
    check_same_base({}, config, tmp_path, "name another")
    change_between_the_samples(model)

    with pytest.raises(ResumeError, match=f"^{model}: "):
        record_models(tmp_path, [str(model)])
    with pytest.raises(ConfigError, match=r"^model\.path="):
        check_same_base({}, config, tmp_path, "name another")


def test_stored_scores_serve_until_a_byte_changes(model, tmp_path, monkeypatch):
    blocks = {"base": described(str(model))}
    (tmp_path / "eval.json").write_text(json.dumps({"methods": blocks}))
    monkeypatch.setattr("actors.evaluate.results.read_evaluation", lambda _: {"methods": blocks})
    assert measured_before(tmp_path, {"base": str(model)}) == blocks

    change_between_the_samples(model)
    assert measured_before(tmp_path, {"base": str(model)}) == {}

    blocks["base"]["identity"] = model_identity(str(model), sampled=True)  # as earlier releases stored it
    assert measured_before(tmp_path, {"base": str(model)}) == blocks
