"""Models and adapters as others save and copy them: which base they go with, and which tensors count."""

import json
import shutil
from pathlib import Path

import pytest
import step_fixture
import torch
from safetensors.torch import load_file, save_file

from raft_ray import models
from raft_ray.cli import doctor
from raft_ray.config import LoraConfig, ModelConfig
from raft_ray.errors import ModelError
from raft_ray.evaluate.drift import weight_distance
from raft_ray.models.adapter_folder import read_settings
from raft_ray.models.adapters import adapter_files, add_adapter


@pytest.mark.parametrize(
    "name", ["mtp.fc.weight", "model.layers.0.self_attn.rotary_emb.inv_freq", "model.layers.2.eh_proj.weight"]
)
def test_a_tensor_that_transformers_drops_does_not_make_another_model(
    name: str, tiny_model: Path, tmp_path: Path
) -> None:
    more = shutil.copytree(tiny_model, tmp_path / "more")
    save_file(load_file(tiny_model / "model.safetensors") | {name: torch.ones(2)}, more / "model.safetensors")
    for base, tuned in ((more, tiny_model), (tiny_model, more)):
        assert weight_distance(str(base), str(tuned))["total"] == 0


def test_doctor_sees_that_weights_were_never_fetched(tiny_model: Path, tmp_path: Path) -> None:
    clone = shutil.copytree(tiny_model, tmp_path / "clone")
    (clone / "model.safetensors").write_text("version https://git-lfs.github.com/spec/v1\n")
    assert [finding.status for finding in doctor._model(str(clone))] == ["fail"]


def test_adapters_of_one_base_are_not_stacked(tiny_model: Path, tmp_path: Path) -> None:
    early, late, stacked = (tmp_path / name for name in "abc")
    for folder, base in ((early, tiny_model), (late, tiny_model), (stacked, early)):
        folder.mkdir()
        (folder / "adapter_config.json").write_text(json.dumps({"base_model_name_or_path": str(base)}))
    assert models.given(str(late), ModelConfig(path=str(early))) == f"{tiny_model} + {late}"
    assert models.given(str(stacked), ModelConfig(path=str(early))) == f"{early} + {stacked}"


def test_an_adapter_goes_with_the_commit_that_it_was_trained_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    model, base = step_fixture.tiny_model(0), f"org/base@{'a' * 40}"
    add_adapter(model, LoraConfig(rank=2), seed=0)
    for name, content in adapter_files(model, dict(model.named_parameters()), base).items():
        (tmp_path / name).write_bytes(content)
    assert read_settings(tmp_path).revision == "a" * 40
    assert models.other_base(f"{base} + {tmp_path}") is None
    assert f"trained on {base}" in models.other_base(f"org/base@{'b' * 40} + {tmp_path}")

    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path))
    with pytest.raises(ModelError, match=f"--base {base}"):
        models.split(str(tmp_path))
    (snapshot := tmp_path / "models--org--base" / "snapshots" / ("a" * 40)).mkdir(parents=True)
    (snapshot / "config.json").touch()
    assert models.split(str(tmp_path))[0] == base
