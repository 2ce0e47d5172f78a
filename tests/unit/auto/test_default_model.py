"""The model that `auto` trains if the user names none."""

import json
from pathlib import Path

import pytest

from actors.settle import final_config
from benchmarks.layouts import has_room, plan_run
from raft_ray.auto import default_model
from raft_ray.config import DEFAULT_MODEL, ModelConfig, settings
from raft_ray.config.choices import Chooser
from raft_ray.config.common import GPU_MODEL, SMALL_MODEL
from raft_ray.config.scope import Scope
from raft_ray.models import weights_folder
from raft_ray.system.hub import split_revision
from raft_ray.system.machine import GIB, Machine

pytestmark = pytest.mark.usefixtures("workspace")

LAPTOP = Machine(15 * GIB)
WORKSTATION = Machine(31 * GIB, [23 * GIB])


def chosen(machine, *keys):
    chooser = Chooser(settings.load("auto", list(keys)))
    default_model.choose_model(chooser, lambda: machine)
    assert "model.path" not in chooser.config.run.auto
    return chooser.config.model.path


@pytest.fixture
def online(monkeypatch):
    monkeypatch.setattr(default_model, "is_reachable", lambda: True)


@pytest.mark.parametrize(
    ("machine", "model"),
    [
        (Machine(7 * GIB), DEFAULT_MODEL),
        (LAPTOP, SMALL_MODEL),
        (Machine(31 * GIB, [11 * GIB]), SMALL_MODEL),
        (Machine(31 * GIB, [31 * GIB], has_bfloat16=False), SMALL_MODEL),
        (Machine(31 * GIB, [23 * GIB], held=[12 * GIB]), SMALL_MODEL),
        (WORKSTATION, GPU_MODEL),
        (Machine(1000 * GIB, [79 * GIB] * 8), GPU_MODEL),
    ],
)
def test_the_model_follows_from_the_machine(online, machine, model):
    assert chosen(machine) == model


@pytest.mark.parametrize(
    ("key", "model"),
    [
        (f"model.path={DEFAULT_MODEL}", DEFAULT_MODEL),
        ("model.revision=v1", f"{DEFAULT_MODEL}@v1"),
        ("model.adapter=mine", DEFAULT_MODEL),
        ("teacher.path=HuggingFaceTB/SmolLM2-360M-Instruct", DEFAULT_MODEL),
        ("learner.lora.target_modules=[down_proj]", DEFAULT_MODEL),
        ("learner.num_gpus=0", SMALL_MODEL),
    ],
)
def test_the_keys_of_the_user_limit_the_choice(online, key, model):
    assert chosen(WORKSTATION, key) == model


def test_without_the_hub_the_largest_model_that_is_here_is_taken():
    assert chosen(WORKSTATION) == DEFAULT_MODEL

    Path(SMALL_MODEL).mkdir(parents=True)

    assert chosen(WORKSTATION) == SMALL_MODEL


def test_the_model_for_a_gpu_fits_the_smallest_machine_that_gets_it():
    shape = {"architectures": ["SmolLM3ForCausalLM"], "model_type": "smollm3", "max_position_embeddings": 65536}
    Path("3B").mkdir()
    Path("3B/config.json").write_text(json.dumps(shape))  # The class's defaults are the sizes of the 3B model.
    machine = Machine(default_model.GPU_HOST_MEMORY, [default_model.GPU_MEMORY])

    chooser = plan_run("3B", machine, prompt=2000)

    assert has_room(chooser), chooser.lines
    assert chooser.config.distill.damping.rank


def test_a_command_chooses_the_model_once_and_a_resumed_run_keeps_its_own(monkeypatch, capsys):
    monkeypatch.setattr(default_model, "SMALL_MEMORY", 0)
    Path("rows.csv").write_text("question,answer\nWho wrote Emma?,Jane Austen\nWhere is Lima?,Peru\n")
    keys = ["data.train=rows.csv", "run.dir=run"]
    Path("run").mkdir()
    settings.save(final_config(settings.load("auto", keys), Scope.ALL, keys), "run/config.yaml")
    Path(SMALL_MODEL).parent.mkdir()
    Path(SMALL_MODEL).symlink_to(weights_folder(DEFAULT_MODEL, ModelConfig()))
    capsys.readouterr()

    resumed = final_config(settings.load("auto", [*keys, "run.resume=true"]), Scope.ALL, keys)
    new = final_config(settings.load("auto", [*keys, "run.dir=new"]), Scope.ALL, keys)

    assert split_revision(resumed.model.path)[0] == DEFAULT_MODEL
    assert new.model.path.endswith(SMALL_MODEL)
    assert capsys.readouterr().out.count("No model is named") == 1
