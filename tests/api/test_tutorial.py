"""The tutorial's notebook on the tiny model, and the ways to use the two models that it trains."""

import json
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import chdir, redirect_stdout
from io import StringIO
from pathlib import Path
from types import SimpleNamespace

import pytest
from openai import OpenAI
from openpyxl import load_workbook
from run_files import cut_back, lines, outcome
from typer.testing import CliRunner
from vllm_server import serving

from raft_ray import api
from raft_ray.api.evaluated_models import ready_evaluation
from raft_ray.api.trained_runs import continuation_values, open_run
from raft_ray.cli import app
from raft_ray.data.taught_rows import read_taught

EXAMPLES = Path(__file__).parents[2] / "examples"
TINY = [
    *("model.dtype=float32", "rollout.kv_cache_gib=0.125", "learner.max_steps=3", "learner.checkpoint_every=2"),
    *("refine.entailment_model=null", "eval.entailment_model=null", "teacher.reference=turn", "sync.max_staleness=0"),
    *("distill.rehearsal.prompts=domain:chemistry", "distill.neighbours.count=4", "distill.neighbours.general=8"),
    *("eval.general_rows=2", "eval.general_max_new_tokens=4", "eval.facts_rows=4", "eval.samples=12"),
    "eval.domain_max_new_tokens=2",
    *(f"{role}.threads=1" for role in ("rollout", "teacher", "learner")),
]


@pytest.fixture(scope="module")
def notebook(ray_cluster, hub_model, tmp_path_factory):
    """The notebook's variables after all of its cells have run, with its folder and its output."""
    folder = shutil.copytree(EXAMPLES, tmp_path_factory.mktemp("tutorial") / "my examples")
    variables = {}
    with chdir(folder), redirect_stdout(StringIO()) as printed:
        for cell in json.loads(Path("tutorial.ipynb").read_text())["cells"]:
            if cell["cell_type"] == "code":
                exec("".join(cell["source"]), variables)
            if "parameters" in cell["metadata"].get("tags", ()):
                variables["overrides"] += [*TINY, f"model.path={hub_model}", "data.system=Be brief."]
    return SimpleNamespace(**variables, folder=folder, printed=printed.getvalue())


def evaluated_answers(result, name):
    return {each["prompt"]: each["answer"] for each in result.evaluation["methods"][name]["answers"]}


def token_limit(result):
    return result.evaluation["methods"]["raft"]["token_limit"]


def test_a_run_goes_on_with_the_gold_answers_if_the_other_writer_cannot_be_downloaded(notebook):
    assert "cannot be used, so more rows keep their gold answers" in notebook.printed
    assert "Mill Lane" in {
        answer for row in read_taught(notebook.first.run_dir).rows for answer in row.trained.values()
    }


def test_ask_gives_the_evaluations_answers(notebook):
    trained, base = (evaluated_answers(notebook.second, name) for name in ("raft", "base"))
    limit = token_limit(notebook.second)

    assert trained != base
    assert api.ask(notebook.second, trained, max_new_tokens=limit) == list(trained.values())
    assert api.ask(notebook.second, base, max_new_tokens=limit, base=True) == list(base.values())


def test_the_server_gives_the_evaluations_answers(notebook, tmp_path):
    # The random model learns no row, so its run prints only the command to chat, whose arguments are the same.
    program, _, *arguments = shlex.split(notebook.printed.partition("Talk to it:")[2].splitlines()[0])
    command = [str(Path(sys.executable).with_name(program)), "serve", *arguments]
    assert (notebook.first.run_dir / "system.txt").read_text() == "Be brief."
    expected = evaluated_answers(notebook.first, "raft")
    assert len(set(expected.values())) > 1

    with serving(command, tmp_path / "log") as url, OpenAI(base_url=url, api_key="none") as client:
        for question, answer in expected.items():
            reply = client.chat.completions.create(
                model=notebook.first.run_dir.name,
                messages=[{"role": "user", "content": question}],
                max_tokens=token_limit(notebook.first),
            )
            # The random model writes parts of characters, which a server holds back at the end.
            assert reply.choices[0].message.content.rstrip("\ufffd") == answer.rstrip("\ufffd")


def test_a_run_shows_its_main_choices_and_counts_the_others(notebook):
    assert "data.teaches=knowledge" in notebook.printed
    assert "learner.beta2" not in notebook.printed
    assert "more choices are in the run's config.yaml" in notebook.printed


def test_the_peer_with_a_replayed_kl_trains_on_the_steps_of_a_run(notebook, tmp_path):
    peer = EXAMPLES.with_name("benchmarks") / "peers" / "trl_replay.py"
    run_dir = notebook.first.run_dir
    done = subprocess.run(
        [sys.executable, peer, run_dir, tmp_path], cwd=notebook.folder, capture_output=True, text=True
    )

    assert done.returncode == 0, done.stderr[-2000:]
    assert len(lines(tmp_path / "metrics.jsonl")) == len(lines(run_dir / "metrics.jsonl"))
    assert 0 < float(re.search(r"'train_loss': '?([\d.]+)", done.stdout)[1]) < 10


def test_a_corrected_workbook_is_prepared_and_trained_beside_a_replay(notebook, hub_model, tmp_path):
    file, run_dir = tmp_path / "examples.xlsx", tmp_path / "run"
    assert CliRunner().invoke(app, ["export", str(notebook.first.run_dir), str(file)]).exit_code == 0
    book = load_workbook(file)
    question = book["table"]["B2"].value
    book["table"]["C2"] = "Elm Yard"
    book["neighbours"].delete_rows(3, book["neighbours"].max_row)
    book.save(file)
    keys = [*TINY, f"model.path={hub_model}", "learner.max_steps=1", "learner.lr=1e-3", "eval.enabled=false"]

    assert api.prepare("auto", [*keys, "run.baselines=[replay]"], train=file, run_dir=run_dir).model is None
    assert [line["messages"][-1]["content"] for line in lines(run_dir / "neighbours.jsonl")] == [
        book["neighbours"]["A2"].value
    ]
    file.unlink()
    api.run(run_dir, resume=True)

    assert len(lines(run_dir / "neighbours.jsonl")) == 1
    taught = read_taught(run_dir).rows[0]
    assert (taught.messages[0]["content"], taught.messages[-1]["content"]) == ("Be brief.", question)
    assert all("Elm Yard" in answer for answer in taught.trained.values())
    assert (run_dir / "model").stat().st_mtime < (run_dir / "methods" / "replay" / "model").stat().st_mtime
    table, replayed = json.loads((run_dir / "methods" / "replay" / "streams.json").read_text())
    assert (replayed["rows"], replayed["kl"], replayed["response"]) == (table["rows"], 0.25, "stored")


def test_earlier_rows_are_rehearsed_and_measured_but_for_the_replaced_one(notebook):
    second = notebook.second
    rehearsed = (second.run_dir / "earlier.jsonl").read_text()

    assert second.run_dir.name == "library-more"
    assert '"Thursday" becomes "Friday"' in notebook.printed
    assert "Mill Lane" in rehearsed
    assert "Thursday" not in rehearsed
    assert lines(second.run_dir / "metrics.jsonl")[-1]["earlier_ce"] > 0
    assert second.evaluation["methods"]["raft"]["earlier"]["n"] == 11
    assert "Of 11 questions on the earlier rows" in second.report.read_text()
    taught = read_taught(second.run_dir)
    assert len(taught.rows) == len(taught.questions) == 15


def test_the_first_base_is_the_teacher_and_the_origin_of_drift_however_long_the_chain(notebook, monkeypatch):
    monkeypatch.chdir(notebook.folder)
    first_base = notebook.first.evaluation["methods"]["base"]["model"]

    assert notebook.second.evaluation["methods"]["base"]["model"] == first_base
    assert open_run(notebook.second.run_dir).config.teacher.path == first_base
    assert continuation_values(notebook.second.run_dir, [])["eval.base"] == first_base
    assert ready_evaluation(str(notebook.second.run_dir), [], None, None, None, False)[2] == first_base


def test_a_continued_run_resumes_exactly(notebook, tmp_path, monkeypatch):
    monkeypatch.chdir(notebook.folder)
    resumed = cut_back(notebook.second.run_dir, tmp_path / "resumed", 2)

    api.train(resumed, resume=True)

    assert outcome(resumed) == outcome(notebook.second.run_dir)
