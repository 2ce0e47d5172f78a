"""The folder of a trained model, with all that others read of it, and what `raft-ray export` refuses."""

import json
import resource
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
from adapter_fixture import save_adapter
from safetensors.torch import load_file
from seeing_model import save_seeing_model
from transformers import AutoModelForCausalLM, Qwen3_5ForCausalLM
from typer.testing import CliRunner, Result

from actors.distill import model_export
from actors.distill.adapter_export import export_adapter
from actors.distill.checkpoint import TAG, TrainingState
from actors.distill.storage import Storage, make_key, read_key, seal
from actors.engine.weight_sync import WeightVersion
from actors.engine.weights import PackedWeights, adapter_tensors, full_tensors
from raft_ray import models
from raft_ray.cli import app
from raft_ray.config import Config, Dtype, LearnerConfig, LoraConfig, ModelConfig, settings
from raft_ray.errors import RaftError
from raft_ray.evaluate.drift import weight_distance
from raft_ray.models import empty_model, load_model
from raft_ray.models.adapters import adapter_files, add_adapter
from raft_ray.models.weight_files import passed_over
from raft_ray.runs.trained import Trained, read_trained
from raft_ray.runs.training_inputs import training_inputs
from raft_ray.storage.hashing import hashed

MODEL = ModelConfig(dtype=Dtype.float32)
OF = Trained(3, "rows", {"learner.lr": "5f2c"})


@contextmanager
def disk_of(size: int) -> Iterator[None]:
    """No file may grow beyond `size` bytes in the block."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
        signal.signal(signal.SIGXFSZ, handler)


@pytest.fixture
def original(tmp_path: Path, tiny_model: Path) -> Path:
    """A model whose generation config transformers reads, but would not write."""
    shutil.copytree(tiny_model, tmp_path / "original")
    settings = {"eos_token_id": 1, "do_sample": False, "temperature": 0.9, "top_p": 0.6}
    (tmp_path / "original" / "generation_config.json").write_text(json.dumps(settings))
    return tmp_path / "original"


def exported(
    original: Path, folder: Path, monkeypatch: pytest.MonkeyPatch, only: str = "", adapter: Any = None
) -> Path:
    """The folder of the model, or of its tensors whose names have `only` in them."""
    tensors = full_tensors(load_model(str(original), MODEL), 0)
    weights = PackedWeights.of([(name, tensor) for name, tensor in tensors if only in name])
    monkeypatch.setattr(model_export.ray, "get", lambda _, timeout: weights)
    model_export.export_model._function(MODEL, str(original), WeightVersion(3, weights), str(folder), OF, adapter)
    return folder


def test_the_folder_says_what_it_is_and_stops_where_the_run_did(
    original: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = exported(original, tmp_path / "model", monkeypatch)

    assert read_trained(folder) == OF
    name = "generation_config.json"
    assert json.loads((folder / name).read_text()) == json.loads((original / name).read_text()) | {
        "eos_token_id": [1, 2]
    }
    config = json.loads((folder / "config.json").read_text())
    assert (config["dtype"], config["torch_dtype"], config["rope_theta"]) == ("float32", "float32", 10000.0)
    again = load_model(str(folder), MODEL).state_dict()
    assert all(torch.equal(again[key], value) for key, value in load_model(str(original), MODEL).state_dict().items())
    (original / name).unlink()
    assert json.loads((exported(original, folder, monkeypatch) / name).read_text()) == {"eos_token_id": [2]}


def test_a_model_that_also_sees_is_exported_with_all_that_transformers_passes_over(
    tmp_path: Path, tiny_model: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = save_seeing_model(tmp_path / "original", tiny_model)
    template = Path("additional_chat_templates", "tools.jinja")
    (original / template).parent.mkdir()
    (original / template).write_text("{{ messages }}")
    records = ["trainer_state.json", "eval_results.json"]
    for name in (*records, "raft_ray.json"):
        (original / name).write_text("{}")
    monkeypatch.setenv("RAFT_RAY_CACHE", str(tmp_path / "cache"))
    adapter = save_adapter(original, tmp_path / "adapter", target_modules=["down_proj"])
    merged = Path(models.resolve(f"{original} + {adapter}"))
    folder, theirs = exported(original, tmp_path / "model", monkeypatch), load_file(original / "model.safetensors")
    for made in (folder, merged):
        ours = load_file(made / "model.safetensors")
        assert ours.keys() == theirs.keys()
        assert all(torch.equal(ours[name], theirs[name]) for name in theirs if "down_proj" not in name)
        assert (made / "preprocessor_config.json").read_text() == '{"patch_size": 16}'
        assert (made / template).read_text() == "{{ messages }}"
        assert not [name for name in records if (made / name).exists()]
        # Whoever may read the one may read the other, such as an inference server's user.
        assert (made / "model.safetensors").stat().st_mode == (made / "config.json").stat().st_mode
    assert not (merged / "raft_ray.json").exists()
    assert read_trained(folder) is not None  # Its own: the base's is no record that can be read.
    distances = [weight_distance(str(original), str(made))["total"] for made in (folder, merged)]
    assert distances[0] == 0 < distances[1]


def test_of_pickled_weights_too_what_transformers_passes_over_is_kept(tmp_path: Path, tiny_model: Path) -> None:
    file = save_seeing_model(tmp_path, tiny_model) / "model.safetensors"
    theirs = passed_over(str(tmp_path), Qwen3_5ForCausalLM)
    torch.save(load_file(file), tmp_path / "pytorch_model.bin")
    file.unlink()
    ours = passed_over(str(tmp_path), Qwen3_5ForCausalLM)
    assert "mtp.norm.weight" in ours
    assert ours.keys() == theirs.keys()
    assert all(torch.equal(ours[name], theirs[name]) for name in theirs)


def test_an_adapter_with_several_chat_templates_is_merged_into_a_pickled_base(original: Path, tmp_path: Path) -> None:
    templates = save_adapter(original, tmp_path / "adapter") / "additional_chat_templates"
    templates.mkdir()
    torch.save(load_file(original / "model.safetensors"), original / "pytorch_model.bin")
    (original / "model.safetensors").unlink()
    model = replace(MODEL, path=str(original), allow_pickle=True)
    asked = Config(model=model, learner=LearnerConfig(lora=LoraConfig(rank=4)))
    asked.run.dir = str(tmp_path)
    assert export_adapter(asked, tmp_path / "merged", merged=True, step=None) == "merged model of the finished model"
    assert (tmp_path / "merged/model.safetensors").exists()


def test_an_adapter_whose_model_was_deleted_is_not_merged_into_another_base(
    original: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = Config(model=replace(MODEL, path=str(original)), learner=LearnerConfig(lora=LoraConfig(rank=4)))
    asked.run.dir = str(tmp_path)
    monkeypatch.setitem(vars(OF), "settings", hashed(training_inputs(asked)))
    files = {path.name: path.read_bytes() for path in save_adapter(original, tmp_path / "made").iterdir()}
    shutil.rmtree(exported(original, tmp_path / "model", monkeypatch, adapter=files))
    export_adapter(asked, tmp_path / "merged", merged=True, step=None)
    shutil.copy(tmp_path / "merged/model.safetensors", original)
    with pytest.raises(RaftError, match="holds another model than the one that the run was trained on"):
        export_adapter(asked, tmp_path / "twice", merged=True, step=None)


def test_rows_of_any_length_are_computed_as_in_the_context_that_was_trained(
    original: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    factors = {"short_factor": [1.0] * 16, "long_factor": [4.0] * 16, "original_max_position_embeddings": 64}
    config = json.loads((original / "config.json").read_text())
    config["rope_parameters"] = {"rope_type": "longrope", "rope_theta": 10000.0, **factors}
    (original / "config.json").write_text(json.dumps(config))
    monkeypatch.setitem(vars(MODEL), "context", 128)
    monkeypatch.setenv("RAFT_RAY_CACHE", str(tmp_path / "cache"))
    folder, merged, ids = exported(original, tmp_path / "model", monkeypatch), tmp_path / "merged", torch.arange(3, 60)
    adapter = save_adapter(original, tmp_path / "adapter")
    asked = Config(model=replace(MODEL, path=str(original)), learner=LearnerConfig(lora=LoraConfig(rank=4)))
    asked.run.dir = str(tmp_path)
    export_adapter(asked, merged, merged=True, step=None)
    # So a resumed run may not change it, where it is above the length of the short factors.
    for context, decides in ((128, 128), (64, None), (None, None)):
        assert training_inputs(replace(asked, model=replace(asked.model, context=context)))["model.context"] == decides
    for made, name in ((folder, str(original)), (merged, f"{original} + {adapter}")):
        trained: Any = load_model(name, MODEL)
        with torch.no_grad():
            theirs = AutoModelForCausalLM.from_pretrained(made)(ids[None]).logits
            assert torch.allclose(theirs, trained(ids[None]).logits, atol=1e-4)


def test_a_model_with_code_of_its_own_loads_by_itself(
    original: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (original / "configuration_own.py").write_text(
        "from transformers import LlamaConfig\n\n\nclass OwnConfig(LlamaConfig):\n    model_type = 'own'\n"
    )
    (original / "modeling_own.py").write_text(
        "import torch\nfrom transformers import LlamaForCausalLM\n\nfrom .configuration_own import OwnConfig\n\n\n"
        "class OwnForCausalLM(LlamaForCausalLM):\n    config_class = OwnConfig\n\n"
        "    def __init__(self, config):\n        super().__init__(config)\n"
        "        self.rate = torch.linspace(0, 1, 3)[1].item()  # As code for transformers 4 does.\n"
    )
    config = json.loads((original / "config.json").read_text())
    auto_map = {"AutoConfig": "configuration_own.OwnConfig", "AutoModelForCausalLM": "modeling_own.OwnForCausalLM"}
    (original / "config.json").write_text(json.dumps(config | {"auto_map": auto_map, "model_type": "own"}))
    monkeypatch.setitem(vars(MODEL), "trust_remote_code", True)
    monkeypatch.setattr("transformers.dynamic_module_utils.HF_MODULES_CACHE", str(tmp_path / "cache"))
    folder = exported(original, tmp_path / "model", monkeypatch)
    shutil.rmtree(original)
    assert type(load_model(str(folder), MODEL)).__name__ == "OwnForCausalLM"
    assert empty_model(str(folder), MODEL).rate == 0.5


@pytest.mark.parametrize(("only", "size"), [("", 300_000), ("norm", 15_000), ("norm", 600)])
def test_a_full_disk_leaves_the_model_of_before_and_is_named(
    original: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, only: str, size: int
) -> None:
    folder = exported(original, tmp_path / "model", monkeypatch)
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    with disk_of(size), pytest.raises(RaftError, match=r"model: cannot be written \(.*too large.*\); free space there"):
        exported(original, folder, monkeypatch, only)

    assert {path.name: path.read_bytes() for path in folder.iterdir()} == before


def test_an_adapter_lies_beside_its_model_and_moves_with_it(
    original: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = tmp_path / "run"
    exported(original, run / "best" / "step-3", monkeypatch, adapter={"adapter_config.json": b"3"})
    exported(original, run / "model", monkeypatch, adapter={"adapter_config.json": b"2"})
    assert {path.name for path in run.iterdir()} == {"best", "model", "adapter"}
    assert (run / "adapter" / "adapter_config.json").read_bytes() == b"2"

    model_export.move_model(run / "best" / "step-3", run / "model")
    assert (run / "adapter" / "adapter_config.json").read_bytes() == b"3"
    assert not list((run / "best").iterdir())
    exported(original, run / "model", monkeypatch)
    assert not (run / "adapter").exists()


@pytest.mark.parametrize(("room", "most"), [(0, 1), (4, 4), (100, 6)])
def test_files_that_are_written_side_by_side_make_the_same_model(
    original: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, room: int, most: int
) -> None:
    tensors = dict(full_tensors(load_model(str(original), MODEL), 0))
    shards = [WeightVersion(3, {name: tensor}, nbytes=1) for name, tensor in tensors.items()]
    pending: list[Any] = []
    counts = []

    def start(task: Any, *arguments: Any) -> Any:
        pending.append(partial(task, *arguments))
        return pending[-1]

    def wait(task: Any) -> None:
        counts.append(len(pending))
        pending.remove(task)
        task()

    monkeypatch.setattr(model_export.ray, "get", lambda packed, timeout: packed)
    for name in ("export_shard", "export_settings"):
        task = SimpleNamespace(remote=partial(start, getattr(model_export, name)._function))
        monkeypatch.setattr(model_export, name, SimpleNamespace(options=lambda task=task: task))
    folder = tmp_path / "model"
    last, count = model_export.write_shards(MODEL, str(original), shards, str(folder), {}, wait, room)
    model_export.export_model._function(MODEL, str(original), last, str(folder), OF, None, count)

    assert (counts[0], max(counts), pending) == (1, most, [])
    torch.testing.assert_close(dict(full_tensors(load_model(str(folder), MODEL), 0)), tensors, rtol=0, atol=0)
    index = json.loads((folder / "model.safetensors.index.json").read_text())
    assert index["metadata"]["total_size"] == sum(tensor.nbytes for tensor in tensors.values())
    assert models.load_chat(str(folder), MODEL).stop_ids == models.load_chat(str(original), MODEL).stop_ids


def test_an_adapter_that_comes_alone_is_merged_into_the_original_weights(original: Path, tmp_path: Path) -> None:
    learner: Any = load_model(str(original), MODEL)
    add_adapter(learner, LoraConfig(rank=2), seed=0)
    for parameter in learner.parameters():
        parameter.data.add_(0.1 * parameter.requires_grad)
    files = adapter_files(learner, dict(adapter_tensors(learner, 0)), str(original))
    model_export.export_model._function(MODEL, str(original), WeightVersion(3), str(tmp_path / "model"), OF, files)

    found = load_model(str(tmp_path / "model"), MODEL).state_dict()
    assert all(torch.equal(found[name], tensor) for name, tensor in full_tensors(learner, 0))
    assert (tmp_path / "adapter" / "adapter_config.json").read_bytes() == files["adapter_config.json"]
    templates = [(tmp_path / name / "chat_template.jinja").read_text() for name in ("adapter", "model")]
    assert templates[0] == templates[1]


@pytest.fixture
def run(tmp_path: Path) -> Path:
    """A run folder with a checkpoint of step 3, whose model was another."""
    folder = tmp_path / "run"
    folder.mkdir()
    config = settings.load("smoke", ["learner.lora.rank=3", "model.path=random:tiny"])
    settings.save(config, folder / "config.yaml")
    make_key(folder)
    model: Any = models.load_model(models.resolve(models.TINY), config.model)
    add_adapter(model, config.learner.lora, seed=0)
    checkpoint = folder / "checkpoints" / Storage.name_of(3)
    (checkpoint / TAG).mkdir(parents=True)
    module = {f"model.{name}": tensor for name, tensor in adapter_tensors(model, 0)}
    torch.save({"module": module}, checkpoint / TAG / "mp_rank_00_model_states.pt")
    made_with = {"files of model.path": "other", "learner.lora.alpha": config.learner.lora.alpha}
    state = TrainingState(3, {}, ranks=1, zero_stage=0, order={}, digest="", settings=made_with)
    seal(checkpoint, read_key(folder), 0, asdict(state))
    return folder


def run_export(folder: Path, out: Path, *options: str) -> Result:
    return CliRunner().invoke(app, ["export", str(folder), str(out), *options])


def test_what_cannot_be_exported_is_said_in_one_line(
    run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    folder, whole = Path(run.name), tmp_path / "whole"
    whole.mkdir()
    settings.save(settings.load("smoke"), whole / "config.yaml")
    for source, options, message in (
        (folder, ("--format", "adapter", "--step", "4"), "no checkpoint of step 4 there"),
        (folder, ("learner.lora.alpha=64", "--format", "adapter"), "learner.lora.alpha: the adapter of step 3 was"),
        (folder, ("--step", "3"), "refined rows have no steps or keys"),
        (folder, ("--format", "merged", "--step", "3"), "model.path=random:tiny: holds another model than"),
        (whole, ("--format", "adapter"), "has no adapter (learner.lora.rank=0)"),
        (tmp_path, ("--format", "merged"), "no config.yaml there"),
    ):
        done = run_export(source, tmp_path / "out", *options)
        assert done.exit_code == 2
        (line,) = done.stderr.strip().splitlines()
        assert message in line
    assert "exists already" in run_export(folder, whole, "--format", "adapter").stderr


def test_an_adapter_that_fits_the_text_part_alone_is_told(tmp_path: Path, tiny_model: Path) -> None:
    config = settings.load("smoke", ["learner.lora.rank=4", "learner.lora.target_modules=[down_proj]"])
    assert models.check_adapter(str(tiny_model), config) is None
    assert "so serve model/" in str(models.check_adapter(str(save_seeing_model(tmp_path, tiny_model)), config))
