"""The methods' presets place their roles on the GPUs that they find, and keep their method."""

import json
import shutil
from pathlib import Path

import pytest

from actors import settle
from benchmarks.layouts import MACHINES
from raft_ray.auto import choose_settings
from raft_ray.checks import check_values
from raft_ray.config import settings
from raft_ray.config.choices import DEVICE_KEYS, ROW_LIMITS
from raft_ray.config.scope import Scope
from raft_ray.errors import ConfigError, ModelError
from raft_ray.planning.demands import engine_demand, training_demands
from raft_ray.planning.resources import gpus_needed, stage2, stages
from raft_ray.system.machine import GIB, Machine

SMOLLM3 = {"vocab_size": 128256, "num_key_value_heads": 4}
QWEN = {"vocab_size": 151936, "num_key_value_heads": 2}
ONE_GPU, EIGHT_GPUS = MACHINES["80 GB (256)"], MACHINES["8 × 80 GB (1024)"]


@pytest.fixture
def load(tiny_model, workspace):
    """`load(preset, *keys)`: a config for a few rows, and for a model with the shapes of the paper's."""
    file = Path(shutil.copytree(tiny_model, "model"), "config.json")
    sizes = {"hidden_size": 2048, "intermediate_size": 11008, "num_hidden_layers": 36, "num_attention_heads": 16}
    sizes |= {"head_dim": 128, "max_position_embeddings": 32768, "tie_word_embeddings": True}
    Path("rows.csv").write_text("question,answer\n" + "".join(f"Where is item {n}?,Room {n}\n" for n in range(40)))

    def loaded(preset, *keys, shape=SMOLLM3):
        file.write_text(json.dumps(json.loads(file.read_text()) | sizes | shape))
        return settings.load(preset, ["model.path=./model", "data.train=rows.csv", "data.test=null", *keys])

    return loaded


@pytest.mark.parametrize("preset", ["raft", "paper", "opd", "sft", "sdft", "replay", "demo", "smoke"])
def test_a_preset_uses_the_gpus_and_changes_nothing_but_devices_and_limits(load, preset):
    for machine in (ONE_GPU, EIGHT_GPUS):
        config = load(preset, *["model.path=random:tiny"] * (preset == "smoke"))
        before = settings.flatten(config)
        lines = choose_settings(config, Scope.ALL, machine)

        changed = {key for key, value in settings.flatten(config).items() if value != before[key]}
        assert changed <= DEVICE_KEYS | ROW_LIMITS | {"run.auto"}
        assert (config.sync.max_staleness, config.plan.trains_adapter) == (0, False)
        assert not any(line.startswith("No layout") for line in lines)
        assert all(group.gpus for stage in stages(config) for group in stage if group.section != "pipeline")
        assert len(machine.gpus) / 2 < gpus_needed(stage2(config.plan)) <= len(machine.gpus)
        check_values(config)


@pytest.mark.parametrize("preset", ["raft", "sft", "sdft"])
def test_the_presets_leave_the_same_keys_to_choose(preset):
    assert set(settings.load(preset).run.auto) == DEVICE_KEYS | ROW_LIMITS


def test_a_comparison_leaves_gpus_to_the_engines_of_its_other_methods(load):
    config = load("sft", "compare.methods=[sft,raft]")
    choose_settings(config, Scope.ALL, EIGHT_GPUS, compares=True)

    assert 4 < gpus_needed(stage2(settings.for_method(config, "raft").plan)) <= 8


def test_a_smaller_gpu_trains_all_weights_with_the_optimizer_in_main_memory(load):
    config = load("paper")
    choose_settings(config, Scope.ALL, Machine(128 * GIB, [48 * GIB]))

    assert (config.learner.offload, config.learner.zero_stage, config.plan.trains_adapter) == (["optimizer"], 2, False)


def test_a_method_without_room_is_refused_with_keys_that_fit(load):
    machine = MACHINES["24 GB (32)"]
    with pytest.raises(ConfigError, match=r"^model.path=./model: No layout has enough room: .*GiB") as refusal:
        choose_settings(load("paper"), Scope.ALL, machine)
    keys = str(refusal.value).partition("train an adapter with ")[2].partition(",")[0].split()

    assert keys == ["learner.lora.rank=16", "learner.lr=5e-05"]
    assert not any(line.startswith("No layout") for line in choose_settings(load("paper", *keys), Scope.ALL, machine))


def test_a_preset_with_only_devices_to_choose_reads_nothing_on_a_cpu(workspace, monkeypatch):
    monkeypatch.setattr("raft_ray.auto._fit_method", lambda *_: pytest.fail("the model and the rows are read"))
    config = settings.load("smoke")

    assert (choose_settings(config), config.run.auto) == ([], [])


def test_a_missing_model_is_named_before_any_layout(load):
    with pytest.raises(ModelError, match="none"):
        choose_settings(load("raft", "model.path=./none"), Scope.ALL, ONE_GPU)


@pytest.mark.parametrize(
    ("preset", "keys", "stage"),
    [
        ("raft", [], 0),
        ("single_gpu", [], 0),
        ("single_gpu", ["learner.offload=[optimizer]"], 2),
        ("single_gpu", ["learner.offload=[optimizer,parameters]"], 3),
        ("single_gpu", ["learner.num_workers=4"], 2),
        ("single_gpu", ["learner.zero_stage=1"], 1),
    ],
)
def test_the_zero_stage_follows_from_the_learners(load, monkeypatch, preset, keys, stage):
    monkeypatch.setattr(settle, "joined_machine", lambda _: ONE_GPU)

    assert settle.final_config(load(preset, *keys), Scope.ALL, keys).learner.zero_stage == stage


def test_keys_for_gpus_are_checked_once_the_roles_are_placed(load, monkeypatch):
    monkeypatch.setattr(settle, "has_cpu_vllm", lambda: False)
    monkeypatch.setattr("raft_ray.config.choices.has_cpu_vllm", lambda: False)
    monkeypatch.setenv("RAY_ADDRESS", "auto")
    monkeypatch.setattr("actors.runtime.survey.survey_cluster", lambda _: EIGHT_GPUS)
    config = settle.final_config(load("raft", "sync.backend=nccl"), Scope.ALL, [])

    assert (config.sync.backend, gpus_needed(stage2(config.plan))) == ("nccl", 8)


def test_a_config_that_is_loaded_again_still_leaves_the_precision_to_the_gpus(load):
    config = settings.load(load("raft"))
    choose_settings(config, Scope.ALL, ONE_GPU)

    assert config.model.dtype == "bfloat16"


def test_a_resumed_run_keeps_its_devices(load):
    first = load("raft", "run.dir=.")
    choose_settings(first, Scope.ALL, ONE_GPU)
    settings.save(first, "config.yaml")
    again = load("raft", "run.dir=.", "run.resume=true")

    assert choose_settings(again, Scope.ALL, EIGHT_GPUS) == []
    assert settings.flatten(again) == settings.flatten(first) | {"run.resume": True}


def test_a_run_on_a_cpu_is_resumed_with_the_learners_that_its_command_names(load):
    settings.save(load("raft", "run.dir=.", "learner.num_workers=2", "run.auto=[]"), "config.yaml")
    again = load("raft", "run.dir=.", "run.resume=true")
    choose_settings(again, Scope.ALL, ONE_GPU)

    assert (again.learner.num_workers, again.learner.num_gpus) == (1, 0)


@pytest.mark.parametrize(("preset", "shape"), [("single_gpu", SMOLLM3), ("gpu_80gb", QWEN)])
def test_the_presets_for_80_gb_leave_room_for_the_allocators_reserve(load, preset, shape):
    config = load(preset, shape=shape)
    choose_settings(config, Scope.ALL, ONE_GPU)

    assert all(demand.load <= 0.98 for demand in training_demands(config, "./model", ONE_GPU))
    assert engine_demand(config, "./model", ONE_GPU).load <= 1
