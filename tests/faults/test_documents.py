"""A whole run on a document with the tiny model, whose rows an endpoint writes, resumed and taught more."""

import json
import re
import shutil

import pytest
from faulty_server import faulty_server, says
from rehearsal_fixture import OWN, given
from run_files import cut_back, lines, outcome

from actors.run import run
from raft_ray import api
from raft_ray.config import settings
from raft_ray.data.taught_rows import read_taught

pytestmark = pytest.mark.usefixtures("ray_cluster")

SMALL = [
    "eval.domain_max_new_tokens=4",  # A random model never ends an answer, and gets 16 times this room.
    *("model.path=random:tiny", "model.dtype=float32", "learner.max_steps=3", "learner.checkpoint_every=2"),
    *("eval.ifeval_rows=0", "eval.general_rows=2", "eval.general_max_new_tokens=8", "rollout.kv_cache_gib=0.125"),
    *("eval.facts_rows=0", "distill.neighbours.rows=0", "learner.lr=1e-3"),
    *(f"{role}.threads=1" for role in ("rollout", "teacher", "learner")),
]
DOCUMENT = "# Mill\n\n## Wheel\n\nAda Byron built the wheel in 1871.\n\n## Shop\n\nThe shop sells flour.\n"


def writes(number, body):
    request = body["messages"][-1]["content"]
    if request.startswith("Text:"):
        question = f"Who built the wheel of the mill{', please' * (number % 8)}?"
        return says("No question." if "Shop" in request else question)
    if "wheel" not in request or request.startswith("A help page"):
        return says("do you rent out canoes")
    return says("mill wheel builder name" if request.startswith("Someone") else "who made the mill wheel")


def test_a_document_and_a_table_are_trained_reported_resumed_and_added_to(tmp_path, capsys):
    (docs := tmp_path / "docs").mkdir()
    (docs / "mill.md").write_text(DOCUMENT)
    (docs / "empty.pdf").touch()
    (docs / "faq.csv").write_text("question,answer\nWhere is the mill?,Eastby\n")
    with faulty_server(writes) as server:
        keys = [f"data.train={docs}", *OWN, given(tmp_path), *SMALL, "data.documents.questions=40"]
        keys += ["data.documents.writer=large", f"refine.models.large={{base_url: '{server.url}', model: m}}"]
        keys += ["distill.reworder=large", "distill.pool.count=12", "refine.entailment_model=null"]
        whole = run(settings.load("auto", [*keys, f"run.dir={tmp_path}/whole"])).parent
        asked = len(server.requests)

        told = capsys.readouterr().out
        assert "Documents: 1 file: 2 passages" in told
        assert "left out, since it is empty" in told
        stored = settings.load(str(whole))
        assert (stored.plan.uses_distillation, stored.data.test, stored.data.train) == (False, None, str(docs))
        assert stored.distill.refusal
        assert {line["answer"] for line in lines(whole / "document_rows.jsonl")} == {
            "Ada Byron built the wheel in 1871."
        }
        assert "mill wheel builder name" in [line["wording"] for line in lines(whole / "test_wordings.jsonl")]
        assert lines(whole / "metrics.jsonl")[-1]["pool_ce"] > 0
        report = (whole / "report.html").read_text()
        assert re.findall(r"Passages (with[\w ]*): 1 of 2", report) == ["without a question", "with missed questions"]

        resumed = cut_back(whole, tmp_path / "resumed", 2)
        for folder in (docs, tmp_path / "raft-ray-rows"):
            shutil.rmtree(folder)
        run(settings.load("auto", [*keys, f"run.dir={resumed}", "run.resume=true"]))
        assert outcome(resumed) == outcome(whole)
        assert len(server.requests) == asked

        (tmp_path / "more.md").write_text(
            "# Pond\n\nAda Byron built the wheel in 1871. The pond of the mill has carp.\n"
        )
        more = api.run("auto", [*keys, "eval.enabled=false"], train=tmp_path / "more.md", from_run=whole)
        taught = read_taught(more.run_dir).rows
        assert len(taught) > len(lines(more.run_dir / "document_rows.jsonl")) > 0
        assert taught[0].answers == ["Eastby"]


def test_a_teacher_that_is_asked_for_reads_the_passage_and_the_base_is_tested_with_it(tmp_path, capsys):
    rows = [
        {"question": f"Who {verb} it?", "answer": "Ada did.", "teacher_context": DOCUMENT} for verb in ("built", "ran")
    ]
    keys = [*OWN, given(tmp_path), *SMALL, "distill.balance=ema", "distill.rewordings=0", "eval.entailment_model=null"]
    result = api.run("auto", keys, train=rows, test=rows[:1], run_dir=tmp_path / "run")

    stored = settings.load(str(result.run_dir))
    assert (stored.distill.off_policy, stored.teacher.reference) == (True, "context")
    assert lines(result.run_dir / "metrics.jsonl")[-1]["kl_loss"] > 0
    assert result.evaluation["methods"]["base"]["open_book"]["n"] == 1
    assert "With the passage in view, the base answers 0%" in capsys.readouterr().out


def test_an_edited_passage_renews_only_its_own_rows(tmp_path):
    (document := tmp_path / "mill.md").write_text(DOCUMENT)
    with faulty_server(writes) as server:
        keys = [f"data.train={document}", *SMALL, "data.documents.writer=large", "refine.entailment_model=null"]
        keys += [f"refine.models.large={{base_url: '{server.url}', model: m}}", "data.documents.questions=200"]
        api.refine("auto", keys, run_dir=tmp_path / "run")
        asked = len(server.requests)
        document.write_text(DOCUMENT.replace("flour", "bread"))
        api.refine("auto", keys, run_dir=tmp_path / "run", resume=True)

    assert {"bread" in str(request) for request in server.requests[asked:]} == {True}
    assert "bread" in (tmp_path / "run" / "documents.json").read_text()


def test_a_resumed_refinement_leaves_the_answers_about_documents_as_they_are(tmp_path):
    rows = [
        {"question": f"Who {verb} it?", "answer": "Ada did.", "teacher_context": DOCUMENT} for verb in ("built", "ran")
    ]
    for _ in range(2):
        result = api.refine("auto", SMALL, train=rows, run_dir=tmp_path / "run", resume=True)
        assert json.loads((result.run_dir / "refined" / "_summary.json").read_text())["refused"] == {"off": 2}
