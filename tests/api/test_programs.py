"""Programs that call `raft_ray.api`, with real runs of the tiny model."""

import os
import runpy
import subprocess
import sys
from pathlib import Path

import pyarrow.parquet as pq
import ray
from datasets import Dataset
from huggingface_hub import ModelCard
from interrupting import SERVER

from raft_ray import api

EXAMPLES = Path(__file__).parents[2] / "examples"
TINY = ["model.dtype=float32", "rollout.kv_cache_gib=0.125", "refine.entailment_model=null", "rollout.threads=1"]
SHORT = ["eval.entailment_model=null", "eval.ifeval_rows=0", "eval.general_rows=2", "eval.general_max_new_tokens=4"]
SHORT += ["eval.facts_rows=4"]


def test_the_table_example_runs_in_the_callers_ray_and_its_model_has_a_card(
    ray_cluster, hub_model, workspace, monkeypatch
):
    keys = [f"model.path={hub_model}", "learner.max_steps=2", "distill.rehearsal.rows=0", "distill.rewordings=0"]
    monkeypatch.setattr(sys, "argv", ["own_table.py", *TINY, *SHORT, *keys])

    example = runpy.run_path(str(EXAMPLES / "own_table.py"))

    result = example["result"]
    assert ray.is_initialized()
    assert (result.report, result.adapter) == (workspace / "runs/own-table/report.html", None)
    assert result.scores["base"].drift == 0 < result.scores["raft"].drift
    assert "on rows from Python</title>" in result.report.read_text()
    card = ModelCard.load(result.model / "README.md")
    assert card.data.base_model == hub_model
    assert "| Accuracy on the test questions | 4 |" in card.text
    assert str(workspace) not in card.content

    (result.model / "README.md").unlink()
    runpy.run_path(str(EXAMPLES / "own_table.py"))
    assert ModelCard.load(result.model / "README.md").content == card.content

    (result.model / "README.md").write_text("Mine.")
    assert runpy.run_path(str(EXAMPLES / "own_table.py"))["result"].scores == result.scores
    assert (result.model / "README.md").read_text() == "Mine."

    again = api.evaluate(result.run_dir, test=Dataset.from_list(example["test"][:3]))
    assert again.evaluation["methods"]["model"]["domain"]["n"] == 3


def test_the_minimal_loop_learns_the_table_and_saves_its_model(workspace, monkeypatch, capsys):
    keys = ["model.path=random:tiny", "refine.entailment_model=null", "learner.max_steps=8", "learner.lr=1e-2"]
    keys += ["refine.max_new_tokens=4", "rollout.max_new_tokens=4", "data.limit=4"]
    monkeypatch.setattr(sys, "argv", ["minimal_raft.py", str(EXAMPLES / "library.csv"), "model", *keys])

    losses = runpy.run_path(str(EXAMPLES / "minimal_raft.py"))["main"]()

    assert losses[-1] < 0.8 * losses[0]
    assert "Mill Lane -> Mill Lane" in capsys.readouterr().out
    assert (workspace / "model" / "model.safetensors").exists()


def script(module, *arguments, folder):
    """Runs a module of `folder` in a process that starts its own Ray."""
    environment = {name: value for name, value in os.environ.items() if name != "RAY_ADDRESS"}
    environment["PYTHONPATH"] += f"{os.pathsep}{folder}"
    command = [sys.executable, SERVER, module, *arguments]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=500)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_judge_example_scores_candidates(forks, tmp_path):
    """With the default model, since no rewrite of the tiny one reaches a judge."""
    (tmp_path / "own_judge.py").write_text((EXAMPLES / "own_judge.py").read_text())
    keys = ["model.context=512", "refine.gap=false", "refine.tau=0.1", "refine.max_new_tokens=32", "refine.rounds=1"]

    script("own_judge", *TINY, *keys, "refine.by_kind=true", folder=tmp_path)

    rows = pq.read_table(tmp_path / "runs/own-judge/refined").to_pylist()
    judges = {score["judge"] for row in rows for candidate in row["candidates"] for score in candidate["scores"]}
    assert judges == {"key_facts", "own_judge:brief"}


TWICE = """
import asyncio, pandas, ray
from raft_ray import api

rows = pandas.DataFrame({"question": f"{n} + 1?", "answer": n + 1} for n in range(4))

async def cell():
    config = api.load_config("smoke", {"distill.method": "sft"})
    for name in ("first", "second"):
        api.train(config, train=rows, run_dir=name)
        assert not ray.is_initialized()

asyncio.run(cell())
"""


def test_a_function_works_twice_inside_an_event_loop_as_in_a_notebook(forks, tmp_path):
    (tmp_path / "twice.py").write_text(TWICE)

    script("twice", folder=tmp_path)

    first, second = ((tmp_path / name / "model/model.safetensors").read_bytes() for name in ("first", "second"))
    assert first == second
