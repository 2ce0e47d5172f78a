"""The preset `auto` on a small model of each family in the manual's table."""

from pathlib import Path

import pytest
from rehearsal_fixture import OWN, given
from run_files import lines

from actors.distill.student_engine import load_student
from actors.run import run, train
from raft_ray.api import RunResult
from raft_ray.config import settings
from raft_ray.errors import RaftError
from raft_ray.models.damped_adapter import damped_inputs
from raft_ray.runs.measured_rate import read_rate

from .families import FAMILIES, MANUAL, UNDAMPED, current_manual
from .models import write_model

SMALL = [
    "eval.domain_max_new_tokens=4",  # A random model never ends an answer, and gets 16 times this room.
    *("learner.max_steps=2", "rollout.kv_cache_gib=0.125", "distill.target=gold", "distill.rewordings=0"),
    *("refine.entailment_model=null", "eval.entailment_model=null", "distill.neighbours.rows=0"),
    *("eval.general_rows=2", "eval.general_max_new_tokens=8", "eval.facts_rows=0", "run.trackers=[]"),
    *(f"{role}.threads=1" for role in ("rollout", "teacher", "learner")),
]


def auto(family, folder, *keys):
    model = write_model(FAMILIES[family].model, folder / "model")
    # The fixture's rotary lengths are too short for a general prompt.
    shape = Path(model, "config.json")
    shape.write_text(shape.read_text().replace('position_embeddings": 64', 'position_embeddings": 500'))
    (folder / "rows.csv").write_text("question,answer\nWhere is the lamp?,Room 4\nWho has the key?,Ada\n")
    paths = [f"model.path={model}", f"data.train={folder}/rows.csv", f"run.dir={folder}/run"]
    return settings.load("auto", [*paths, *SMALL, "model.dtype=float32", *keys])


def test_the_manuals_table_is_current():
    assert MANUAL.read_text() == current_manual(), "run make format"


@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize("family", [name for name, family in FAMILIES.items() if not family.obstacle])
def test_auto_trains_and_evaluates_a_model(family, tmp_path):
    folder = run(auto(family, tmp_path, *OWN, given(tmp_path))).parent
    first, second = lines(folder / "metrics.jsonl")
    scores = RunResult(folder).scores

    assert (folder / "damping.safetensors").exists() == (FAMILIES[family].damping != UNDAMPED)
    assert first["lr"] == read_rate(folder)
    assert first["rehearsal_kl"] < 1e-4
    assert second["sft_loss"] < first["sft_loss"]
    assert scores["raft"].answer_loss < scores["base"].answer_loss


@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize("family", [name for name, family in FAMILIES.items() if family.obstacle])
def test_a_model_that_vllm_cannot_serve_is_refused_with_the_fix_and_trains_without_engines(family, tmp_path):
    with pytest.raises(RaftError, match=FAMILIES[family].obstacle):
        run(auto(family, tmp_path / "whole", *OWN, given(tmp_path)))
    folder = train(
        auto(family, tmp_path, "distill.method=sft", "distill.rehearsal.rows=0", "eval.enabled=false")
    ).parent
    first, second = lines(folder / "metrics.jsonl")

    assert second["sft_loss"] < first["sft_loss"]
    chosen = settings.load(str(tmp_path / "whole" / "run"))
    assert damped_inputs(load_student(chosen.plan, chosen.model.path))
