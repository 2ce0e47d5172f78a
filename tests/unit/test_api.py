"""`grade` and `check_rewrite` with the real NLI model, and what a run says where that model is of no use."""

import json
from pathlib import Path

import numpy as np
import pytest

from raft_ray.api import check_rewrite, grade
from raft_ray.checks.preflight import preflight
from raft_ray.config import DEFAULT_NLI_MODEL, DomainMetric, EvalConfig, settings
from raft_ray.config.resume import settle_names
from raft_ray.config.score_names import TextScore
from raft_ray.data import Row
from raft_ray.errors import DataError, ModelError
from raft_ray.evaluate.grading import Grader, written_metric
from raft_ray.evaluate.text_scores import score_responses
from raft_ray.generation.requests import Completion
from raft_ray.refine.refiner import Refiner, unrefined

OVEN = "Open the vent before you light the oven."
FEES = "Members pay 12 euros a month, and guests pay 30 euros a month."
GERMAN = "Halten Sie die hintere Taste zehn Sekunden lang gedrückt."
FILLER = " ".join(f"Shelf {number} holds the parts for the orders of week {number + 1}." for number in range(60))


@pytest.mark.parametrize(
    ("response", "answer", "right"),
    [
        ("Open up the vent before lighting the oven.", OVEN, True),
        (f"Good question! {OVEN} I hope that helps.", OVEN, True),
        ("Open the vent after you light the oven.", OVEN, False),
        (f"{OVEN} Never open the vent before you light the oven.", OVEN, False),
        (OVEN, f"{OVEN} {FEES}", False),
        (OVEN, f"How do I start? {OVEN}", True),
        ("", OVEN, False),
        ("Yes, we mend boots.", "Yes! We mend boots.", True),
        ("Yes we repair boots.", "Yes. We repair boots.", True),
        ("No - boots cannot be dyed.", "No. Boots cannot be dyed.", True),
        ("No! We mend boots.", "Yes, we mend boots.", False),
        ("Dogs may enter the shop.", "No dogs may enter the shop.", False),
        ("It is not in Paris.", "Paris", False),
        ("It isn't in Lyon but in Paris.", "Paris", True),
        ("There is no doubt that it is in Paris.", "Paris", True),
        ("One might think of Paris. The answer is Lyon.", "Paris", False),
        ("Three point five", "3", False),
        ("It is twenty-three point five.", "23.5", True),
        ("We fill 5 boxes with 8 eggs each. The answer is 8.", "5", False),
        ("The answer is 8, since there are 5 boxes.", "5", False),
        ("We fill 5 boxes. The answer is 8 eggs.", "8", True),
        ("Answer: 40 eggs go into the boxes, which gives 8.", "8", True),
        ("So 8 are left.", "We share 40 eggs among 5 boxes.\n#### 8", True),
    ],
)
def test_a_response_is_graded_by_what_it_states(response, answer, right):
    assert grade("What is the case?", response, [answer]) is right


@pytest.mark.parametrize(
    ("gold", "rewrite", "reason"),
    [
        (OVEN, "Open up the vent before lighting the oven.", None),
        (OVEN, "Open the vent after you light the oven.", "contradiction"),
        (FEES, "Members pay 30 euros a month, and guests pay 12 euros a month.", "contradiction"),
        (f"{OVEN} Bread tastes best when it has cooled.", OVEN, "not_entailed"),
        pytest.param(f"{FILLER} {OVEN}", f"{FILLER} {OVEN.replace('before', 'after')}", "contradiction", id="long"),
        ("Helena", "Helena is the capital of Montana.", None),
        ("Helena", "Helena is the capital of Montana, and it is famous for its cheese.", "added_claim"),
        (OVEN, f"{OVEN} Gloves are recommended.", "added_claim"),
        (OVEN, f"{OVEN} The oven cleans itself.", "added_claim"),
        (OVEN, f"{OVEN} I hope that helps.", None),
        ("We mend boots at the counter.", "We mend boots at the counter for a small fee.", "added_claim"),
    ],
)
def test_a_rewrite_that_changes_the_meaning_is_refused(gold, rewrite, reason):
    assert check_rewrite("What is the capital of Montana?", gold, rewrite) == reason


def test_a_rewrite_may_draw_on_the_prompt_but_adds_no_sentence_in_any_language():
    question = "This oven is very old. How do I start it?"
    assert check_rewrite(question, OVEN, f"{OVEN} The appliance is old.") is None
    assert check_rewrite("Wie?", GERMAN, f"{GERMAN} Das kostet extra.") == "added_claim"
    assert check_rewrite("Wie?", GERMAN, f"{GERMAN} Das kostet extra.", entailment_model=None) == "unchecked"


def test_a_long_answer_earns_the_share_of_its_statements_that_a_response_makes():
    responses = [f"{FEES} {OVEN}", "Open up the vent before lighting the oven.", ""]
    assert score_responses(TextScore.entailed, responses, [[f"{OVEN} {FEES}"]] * 3) == [1.0, 0.5, 0.0]


@pytest.mark.usefixtures("workspace")
def test_stage_1_keeps_the_gold_answer_for_an_added_claim_unless_the_run_began_without_that_guard():
    rewrite = f"{OVEN} Gloves are recommended."

    def generate(requests, **sampling):
        return [Completion(rewrite) for _ in requests]

    def trained(config):
        row = unrefined(Row(0, 1, [{"role": "user", "content": "How?"}], OVEN, [OVEN]))
        prompts = {"rewrite": "{prompt} {answer}"}
        Refiner(config.refine, 0, lambda texts: np.ones((len(texts), 1)), prompts, lambda *_: generate).rewrite([row])
        return row["fused"]

    stored = settings.to_yaml(settings.load("raft")).splitlines()
    Path("config.yaml").write_text("\n".join(line for line in stored if "refuse_added_claims" not in line))

    assert trained(settings.load("raft")) == OVEN
    assert trained(settings.load(".")) == rewrite


def test_without_a_usable_model_sentences_are_matched_literally_with_a_warning(tiny_model):
    with pytest.warns(UserWarning, match="labels are not entailment"):
        assert not grade("How?", OVEN.replace("Open", "Open up"), OVEN, entailment_model=str(tiny_model))
    with pytest.warns(UserWarning, match="does not read the answer's language"):
        assert grade("Miten?", *["Pidä takapainiketta painettuna kymmenen sekunnin ajan."] * 2)
    with pytest.raises(DataError, match="at least one"):
        grade("How?", OVEN, [])


@pytest.mark.parametrize(
    ("answers", "metric"),
    [([OVEN], "entailment"), (["Paris"], "entailment"), (['{"a": 1}'], "contains"), ([GERMAN], "contains")],
)
def test_auto_takes_entailment_for_the_answers_that_the_model_reads(answers, metric):
    rows = [Row(0, 1, [{"role": "user", "content": "How?"}], answers[0], answers)]

    assert written_metric(EvalConfig(), rows) == metric
    assert written_metric(EvalConfig(entailment_model=None), rows) == "contains"


@pytest.mark.parametrize(
    ("response", "answer", "right"),
    [
        (r"So it is $\boxed{1 + x}$.", "x + 1", True),
        ("The answer is 0.5", r"\frac{1}{2}", True),
        ("x - 1", "x + 1", False),
    ],
)
def test_the_measure_for_mathematics_does_algebra(response, answer, right):
    assert Grader(DomainMetric.math)(response, [answer]) is right


def run_config(answer, model, *keys):
    for name in ("train", "test"):
        Path(f"{name}.jsonl").write_text(json.dumps({"prompt": f"How do I {name}?", "answer": answer}))
    files = ["data.train=train.jsonl", "data.test=test.jsonl", "eval.ifeval_rows=0"]
    return settings.load("smoke", [*files, f"refine.entailment_model={model}", f"eval.entailment_model={model}", *keys])


@pytest.mark.usefixtures("workspace")
def test_a_run_goes_on_without_a_missing_model_unless_its_measure_was_asked_for():
    config = run_config(OVEN, "acme/missing")
    plan = preflight(config)
    notes = "\n".join(plan.notes)

    assert "rewrites are not checked for reversed statements" in notes
    assert "answers are matched word for word" in notes
    assert (plan.config.refine.entailment_model, plan.config.eval.entailment_model) == (None, None)
    with pytest.raises(ModelError, match=r"eval\.entailment_model=acme/missing"):
        preflight(run_config(OVEN, "acme/missing", "eval.domain_metric=entailment"))


@pytest.mark.usefixtures("workspace")
def test_a_run_notes_another_language_and_a_limit_that_cuts_worked_solutions():
    assert sum("mDeBERTa" in note for note in preflight(run_config(GERMAN, DEFAULT_NLI_MODEL)).notes) == 2
    notes = preflight(run_config(f"{FEES}\n#### 42", "null", "eval.domain_max_new_tokens=1")).notes
    assert any(note.startswith("eval.domain_max_new_tokens=1: 100%") for note in notes)


@pytest.mark.usefixtures("workspace")
def test_a_run_that_began_before_the_entailment_keys_resumes_without_them():
    stored = settings.to_yaml(settings.load("raft")).splitlines()
    Path("config.yaml").write_text("\n".join(line for line in stored if "entailment_model" not in line))
    by_preset = settings.load("raft", ["run.dir=.", "run.resume=true"])
    settle_names(by_preset, [])

    for config in (settings.load("."), by_preset):
        assert (config.refine.entailment_model, config.eval.entailment_model) == (None, None)
