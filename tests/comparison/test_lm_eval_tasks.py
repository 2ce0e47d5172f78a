"""Tasks of every kind give the scores of lm-eval's own command, and reach the report with their retention."""

import json
import random
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from actors.run import evaluate_model
from raft_ray import models
from raft_ray.config import DEFAULT_MODEL, ModelConfig, settings
from raft_ray.errors import ConfigError
from raft_ray.evaluate.tasks import add_retention, load_tasks
from raft_ray.report.details import results
from raft_ray.report.verdict import verdict

CAPITALS = {
    "France": "Paris",
    "Peru": "Lima",
    "Japan": "Tokyo",
    "Mali": "Bamako",
    "Palau": "Ngerulmud",
    "Italy": "Rome",
}
ASKED = "Q: What is the capital of {{country}}?\nA:"
CHOSEN = {"output_type": "multiple_choice", "doc_to_target": "right"}
TASKS = {
    "letters": CHOSEN
    | {
        "doc_to_text": "{{country}}?\n{% for c in cities %}{{'ABC'[loop.index0]}}. {{c}}\n{% endfor %}Answer:",
        "doc_to_choice": ["A", "B", "C"],
        "metric_list": [{"metric": "acc"}],
    },
    "cities": CHOSEN
    | {"doc_to_text": ASKED, "doc_to_choice": "cities", "metric_list": [{"metric": "acc"}, {"metric": "acc_norm"}]},
    "likely": {
        "output_type": "loglikelihood",
        "doc_to_text": "The capital of {{country}} is",
        "doc_to_target": " {{capital}}",
        "metric_list": [{"metric": "perplexity"}, {"metric": "acc"}],
    },
    "written": {
        "output_type": "generate_until",
        "doc_to_text": ASKED,
        "doc_to_target": "capital",
        "fewshot_split": "test",
        "num_fewshot": 2,
        "generation_kwargs": {"until": ["\n"], "do_sample": False, "max_gen_toks": 8},
        "filter_list": [{"name": "trimmed", "filter": [{"function": "remove_whitespace"}, {"function": "take_first"}]}],
        "metric_list": [{"metric": "exact_match"}],
    },
    "rolling": {
        "output_type": "loglikelihood_rolling",
        "doc_to_text": "",
        "doc_to_target": "{{capital}} is the capital of {{country}}.",
        "metric_list": [{"metric": "bits_per_byte"}],
    },
}


@pytest.fixture(scope="module")
def task_files(tmp_path_factory):
    folder, draw = tmp_path_factory.mktemp("tasks"), random.Random(0)
    rows = []
    for country, capital in CAPITALS.items():
        cities = draw.sample([capital, *draw.sample(sorted({*CAPITALS.values()} - {capital}), 2)], 3)
        rows.append({"country": country, "capital": capital, "cities": cities, "right": cities.index(capital)})
    (folder / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    data = {"dataset_path": "json", "dataset_kwargs": {"data_files": {"test": str(folder / "rows.jsonl")}}}
    for name, task in TASKS.items():
        (folder / f"{name}.yaml").write_text(yaml.safe_dump({"task": name, "test_split": "test", **data, **task}))
    members = [{"task": f"all_{name}", "test_split": "test", **data, **TASKS[name]} for name in ("letters", "cities")]
    group = {"group": "all", "task": members, "aggregate_metric_list": [{"metric": "acc", "weight_by_size": True}]}
    (folder / "all.yaml").write_text(yaml.safe_dump(group))
    return sorted(map(str, folder.glob("*.yaml")))


def test_every_kind_of_task_has_the_score_of_lm_evals_own_command(task_files, ray_cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("HF_DATASETS_CACHE", str(tmp_path / "cache"))
    folder = models.weights_folder(DEFAULT_MODEL, ModelConfig())
    # The locks leave out the package with which lm-eval prints its table.
    (tmp_path / "pytablewriter.py").write_text(
        "from unittest.mock import MagicMock\nLatexTableWriter = MarkdownTableWriter = MagicMock\n"
    )
    command = [sys.executable, "-m", "lm_eval", "run", "--model", "hf", "--device", "cpu", "--batch_size", "8"]
    command += ["--model_args", f"pretrained={folder},dtype=float32", "--output_path", str(tmp_path / "theirs")]
    command += ["--include_path", str(Path(task_files[0]).parent), "--tasks", *(Path(file).stem for file in task_files)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=tmp_path)
    assert done.returncode == 0, done.stderr[-3000:]
    theirs = json.loads(next(tmp_path.glob("theirs/**/results*.json")).read_text())["results"]

    keys = [f"model.path={folder}", f"run.dir={tmp_path / 'run'}", f"eval.tasks={task_files}", "data.test=null"]
    keys += ["eval.ifeval_rows=0", "eval.general_rows=1", "eval.facts_rows=0"]
    ours = evaluate_model(settings.load("smoke", keys), folder, base=None)["methods"]["model"]

    assert ours["tasks"].keys() == {"letters", "cities", "written", "all"}
    assert ours["task_values"].keys() == {"likely", "rolling"}
    for name, part in (ours["tasks"] | ours["task_values"]).items():
        wanted = {key: value for key, value in theirs[name].items() if "," in key and "stderr" not in key}
        assert part["metrics"] == pytest.approx(wanted, rel=1e-3), name
    assert 0 < ours["tasks"]["written"]["score"] < 1
    assert len(ours["tasks"]["all"]["scores"]) == 2 * len(CAPITALS)


def test_the_report_shows_what_is_kept_of_a_task_with_its_interval():
    def block(right):
        scores = [1.0] * right + [0.0] * (100 - right)
        part = {"score": right / 100, "low": 0.1, "high": 0.9, "n": 100, "metric": "acc", "scores": scores}
        return {"tasks": {"gsm8k": part}, "task_values": {"wikitext": {"value": right, "n": 3, "metric": "bits"}}}

    methods = {"base": block(60), "raft": block(30)}
    add_retention(methods)

    assert re.search(r"50% \[3\d% to 6\d%\] of base", str(results(methods, "raft")))
    assert "It lost 50% of the base's gsm8k" in verdict("raft", methods).headline


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("task: [", "lm-eval fails on"),
        ("task: mine\ndataset_path: json\ndataset_kwargs: {data_files: absent.jsonl}", "check the task and its data"),
    ],
)
def test_a_broken_task_is_named_in_one_line(content, said, tmp_path):
    (tmp_path / "mine.yaml").write_text(content)
    with pytest.raises(ConfigError, match=said) as refusal:
        load_tasks(settings.load("smoke", [f"eval.tasks=[{tmp_path}/mine.yaml]"]).eval)
    assert "\n" not in str(refusal.value)


def test_an_unknown_task_gets_the_nearest_name():
    with pytest.raises(ConfigError, match=r"has no task gsm8kk; did you mean gsm8k\?"):
        load_tasks(settings.load("smoke", ["eval.tasks=[gsm8kk]"]).eval)
