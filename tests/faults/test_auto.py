"""A whole run of the preset `auto` on the tiny model, and the same run resumed from a checkpoint."""

import json
from pathlib import Path

import own_stream
import pytest
from faulty_server import faulty_server, says
from refine_runs import make_config, refine
from rehearsal_fixture import OWN, given
from run_files import cut_back, lines, outcome

from actors.run import run
from actors.settle import settle
from raft_ray.api import RunResult
from raft_ray.api.evaluated_models import ready_evaluation
from raft_ray.config import DEFAULT_MODEL, settings
from raft_ray.config.scope import Scope
from raft_ray.distill.reference import read_reference_trial
from raft_ray.runs.measured_rate import read_rate

pytestmark = pytest.mark.usefixtures("ray_cluster")

SMALL = [
    "eval.domain_max_new_tokens=4",  # A random model never ends an answer, and gets 16 times this room.
    *("model.path=random:tiny", "model.dtype=float32", "learner.max_steps=3", "learner.checkpoint_every=2"),
    *("eval.ifeval_rows=0", "eval.general_rows=2", "eval.general_max_new_tokens=8", "rollout.kv_cache_gib=0.125"),
    *(f"{role}.threads=1" for role in ("rollout", "teacher", "learner")),
]


def test_a_run_that_samples_on_prose_chooses_stores_and_resumes_exactly(tmp_path, capsys):
    rows = (f"How is lamp {number} reset?,Hold the button for {number} seconds.\n" for number in range(2, 6))
    (tmp_path / "train.csv").write_text("question,answer\n" + "".join(rows))
    keys = [f"data.train={tmp_path}/train.csv", *OWN, given(tmp_path), *SMALL, "distill.balance=ema"]
    keys += ["sync.max_staleness=0", "eval.facts_rows=4", "distill.neighbours.count=4", "distill.neighbours.general=8"]
    whole = run(settings.load("auto", [*keys, f"run.dir={tmp_path}/whole"])).parent

    told = capsys.readouterr().out
    assert "The table teaches knowledge" in told
    assert "next to no rewrite of a sample passed" in told
    assert "written messages lead back to their row" in told
    assert "The teacher follows the reference answer in only 0%" in told
    assert "Not learned: line 2, line 3, line 4, line 5." in told
    assert told.index("The model is in") < told.index("Evaluate: ")
    summary = json.loads((whole / "refined" / "_summary.json").read_text())
    assert (summary["refused"], summary["cache"]["misses"]) == ({"trial": 4}, 4)
    assert list(read_reference_trial(whole).rates) == [0, 1, 2]
    assert json.loads((whole / "eval.json").read_text())["methods"]["raft"]["domain"]["metric"] == "entailment"
    stored = settings.load(str(whole))
    assert (stored.learner.global_batch_size, stored.run.auto) == (4, [])
    trace = lines(whole / "trace.jsonl")
    assert sum("neighbours" in line for line in trace) == 24
    assert all(bool(line["rollout"]) != ("rehearsal" in line) for line in trace)
    assert lines(whole / "metrics.jsonl")[-1]["neighbours_kl"] > 0
    assert stored.distill.damping.rank > 0
    assert not (whole / "adapter").exists()
    assert json.loads((whole / "base_facts.json").read_text())["far"]["asked"] == 4
    assert "<title>RAFT+: " in (whole / "report.html").read_text()
    assert "RAFT+" in told

    resumed = cut_back(whole, tmp_path / "resumed", 2)
    for name in ("train.csv", "prompts.jsonl"):
        (tmp_path / name).unlink()
    run(settings.load("auto", [*keys, f"run.dir={resumed}", "run.resume=true"]))
    assert outcome(resumed) == outcome(whole)
    assert "Trial of the teacher" not in capsys.readouterr().out
    config, _, _, tables = ready_evaluation(str(resumed), [], None, None, None, False)
    assert len(settle(config, Scope.EVALUATE, tables).test) == 4


def test_terse_facts_become_another_models_sentences_and_are_trained_with_an_own_stream_and_without_sampling(
    tmp_path, capsys
):
    places = {"Henry Knox": "Thomaston", "Helen Keller": "Easton", "Frank Baum": "Hollywood", "Ada Byron": "London"}
    rows = (f"Where did {name} die?,{place}\n" for name, place in places.items())
    (tmp_path / "train.csv").write_text("question,answer\n" + "".join(rows))
    keys = [f"data.train={tmp_path}/train.csv", *OWN, given(tmp_path), *SMALL, "sync.max_staleness=0"]
    keys += [f"refine.fallback_model={DEFAULT_MODEL}", "refine.entailment_model=null", "refine.attempts=1"]
    keys += ["eval.facts_rows=0", "distill.neighbours.rows=0", "distill.rehearsal.max_drift=1e-12"]
    keys += ["learner.lr=1e-5", "learner.measure_lr=true"]
    keys += own_stream.KEYS
    whole = run(settings.load("auto", [*keys, f"run.dir={tmp_path}/whole"])).parent

    told = " ".join(capsys.readouterr().out.split())
    assert "0 of the model's 4 trial rewrites passed" in told
    assert "refine.fallback_model=null refuses that" in told
    assert "so the learning rate is lowered" in told
    metrics = lines(whole / "metrics.jsonl")
    assert metrics[0]["lr"] == pytest.approx(read_rate(whole)) != settings.load(str(whole)).learner.lr
    for step in metrics:
        assert (step["own_greetings_rows"], step["kl_loss"], "own_farewells_rows" in step) == (3, None, False)
        held = settings.load(str(whole)).distill.rehearsal.weight * step["rehearsal_kl"]
        assert step["loss"] == pytest.approx(step["sft_loss"] + 0.5 * step["own_greetings_ce"] + held)
    assert not list(whole.glob("logs/rollout*"))
    assert not (whole / "teacher.json").exists()

    resumed = cut_back(whole, tmp_path / "resumed", 2)
    run(settings.load("auto", [*keys, f"run.dir={resumed}", "run.resume=true"]))
    assert outcome(resumed) == outcome(whole)
    assert "Stage 2: learning rate" not in capsys.readouterr().out


FAQ = {
    "Can I pay by card?": "Yes. We take all major credit cards at the desk.",
    "Where can I park my car?": "Our guests park in the garage behind the hotel.",
    "When do you serve breakfast?": "We serve breakfast from seven until ten every morning.",
}
TYPED = {
    "pay by card": ("credit card", "do you take visa", "card payment", "mastercard accepted"),
    "park my car": ("parking", "garage for my car", "where to leave the car", "car park"),
    "serve breakfast": ("breakfast times", "when is breakfast", "morning meal hours", "early breakfast"),
}


def types(number, body):
    """Writes messages for the one row in view, or about other things if several rows are in view."""
    shown = [texts for topic, texts in TYPED.items() if topic in body["messages"][-1]["content"]]
    texts = shown[0] if len(shown) == 1 else ("is there a sauna", "the wifi is broken", "are dogs allowed")
    return says("\n".join(f"{text}{' please' * (number % 4)}" for text in texts))


def test_an_faq_trains_a_pool_with_a_refusal_is_asked_unanswerable_questions_and_resumes_exactly(tmp_path):
    rows = (f"{question},{answer}\n" for question, answer in FAQ.items())
    (tmp_path / "train.csv").write_text("question,answer\n" + "".join(rows))
    (tmp_path / "test.csv").write_text(f"question,answer\namex ok?,{FAQ['Can I pay by card?']}\nIs there a pool?,\n")
    with faulty_server(types) as server:
        keys = [f"data.train={tmp_path}/train.csv", f"data.test={tmp_path}/test.csv", *OWN, given(tmp_path), *SMALL]
        keys += ["distill.reworder=large", f"refine.models.large={{base_url: '{server.url}', model: m}}"]
        keys += ["distill.pool.count=24", "distill.neighbours.general=8", "eval.facts_rows=0", "learner.lr=1e-3"]
        whole = run(settings.load("auto", [*keys, f"run.dir={tmp_path}/whole"])).parent

    replies = {line["messages"][-1]["content"]: line["answer"] for line in lines(whole / "pool.jsonl")}
    assert replies["is there a sauna"] == settings.load(str(whole)).distill.refusal
    assert replies.get("do you take visa") != settings.load(str(whole)).distill.refusal
    assert replies["credit card"] == "We take all major credit cards at the desk."
    assert not replies.keys() & {"yes", "Yes"}
    assert all(step["pool_ce"] > 0 and step["kl_loss"] is None for step in lines(whole / "metrics.jsonl"))
    assert not list(whole.glob("logs/rollout*"))
    result = RunResult(whole)
    (asked,) = result.evaluation["methods"]["raft"]["unanswerable"]["answers"]
    assert asked["prompt"] == "Is there a pool?"
    # The random model replies with noise, which the NLI model grades either way.
    assert (result.scores["raft"].search_accuracy, result.scores["raft"].invented) == (1, 1 - asked["declined"])

    resumed = cut_back(whole, tmp_path / "resumed", 2)
    run(settings.load("auto", [*keys, f"run.dir={resumed}", "run.resume=true"]))
    assert outcome(resumed) == outcome(whole)


def test_a_skill_is_validated_by_its_loss_and_scored_on_other_held_out_rows(tmp_path, capsys):
    rows = (f"What broke?,The log says that pump {number} broke at noon.,pump {number}\n" for number in range(20))
    (tmp_path / "train.csv").write_text("question,context,answer\n" + "".join(rows))
    keys = [f"data.train={tmp_path}/train.csv", f"run.dir={tmp_path}/run", "distill.method=sft", *SMALL]
    folder = run(settings.load("auto", [*keys, "distill.rehearsal.rows=0", "eval.facts_rows=0"])).parent

    losses = [line["loss"] for line in lines(folder / "evaluations.jsonl")]
    result = RunResult(folder)
    scores = result.scores["sft"]
    assert result.evaluation["methods"]["sft"]["weights_of"] == losses.index(min(losses))
    assert (result.evaluation["data"]["rows"], result.evaluation["data"]["test_rows"]) == (13, 3)
    assert (scores.question_source, scores.text_metric) == ("held_out", "token_f1")
    assert scores.answer_loss < result.scores["base"].answer_loss
    assert "Validation loss" in result.report.read_text()
    assert capsys.readouterr().out.count(f"The learning rate is {read_rate(folder):g}, by") == 1


def test_labels_stay_as_they_are_without_an_engine(tmp_path):
    config = make_config(tmp_path / "run", [(f"Mail {n}", ("spam", "ham")[n % 2]) for n in range(6)], by_kind=True)

    assert {(row["fused"], row["refused"]) for row in refine(config)} == {("spam", "label"), ("ham", "label")}
    assert not list(Path(config.run.dir).glob("logs/refine-self*"))
