"""What the verdict advises where a run learned little."""

from pathlib import Path

import pytest
from report_fixture import edit_evaluation

from raft_ray.distill.reference import ReferenceTrial
from raft_ray.report import write_report
from raft_ray.report.advice import advise
from raft_ray.report.inputs import Run

CONFIG = {"learner": {"epochs": 3, "lr": 1e-4}, "distill": {"top_k": 64}, "eval": {"domain_max_new_tokens": 32}}


def advice(losses=(5, 4, 3, 2, 1), accuracy=0.3, sft=0.3, mass=0.99, cut=0.0, followed=1.0, repeats=5):
    metrics = {"raft": [{"sft_loss": loss, "student_mass": mass} for loss in losses for _ in range(repeats)]}
    scores = {"base": 0.2, "sft": sft, "raft": accuracy}
    blocks = {name: {"domain": {"accuracy": score}, "truncated": {"domain": cut}} for name, score in scores.items()}
    trial = ReferenceTrial(0, {0: followed}, 24)
    return " ".join(advise(Run(Path(), "raft", CONFIG, metrics, evaluation=blocks, reference=trial)))


@pytest.mark.parametrize(
    ("symptom", "setting"),
    [
        ({"losses": (4, 3, 2, 2, 2)}, "learner.lr=0.0002"),
        ({"losses": (3, 4, 4, 5, 5)}, "a lower learner.lr"),
        ({"losses": (3, 2, 1, 0.5, 0.01)}, "in other words"),
        ({"mass": 0.5}, "distill.top_k=128"),
        ({"mass": 0.5}, "distill.tail_bucket=true"),
        ({"cut": 0.5}, "eval.domain_max_new_tokens=64"),
        ({"followed": 0.2}, "teacher.reference=auto"),
    ],
)
def test_each_symptom_names_its_setting(symptom, setting):
    assert setting in advice(**symptom)
    assert setting not in advice()


def test_prompts_without_answers_are_advised_by_their_kl():
    metrics = {"raft": [{"sft_loss": 0.0, "kl_loss": 1 / step} for step in range(1, 26)]}
    blocks = {"base": {"domain": {"accuracy": 0.3}}, "raft": {"domain": {"accuracy": 0.38}}}
    config = CONFIG | {"data": {"teaches": "skill"}}

    (line,) = advise(Run(Path(), "raft", config, metrics, evaluation=blocks))

    assert line == "The KL was still falling at the end (0.056 to 0.044); try learner.epochs=6."


def test_only_a_run_that_gained_little_or_trails_sft_is_advised():
    assert "learner.epochs=6" in advice()
    assert advice(accuracy=0.8, sft=0.8) == ""
    assert "learner.epochs=6" in advice(accuracy=0.8, sft=0.9)


def test_the_page_shows_the_teachers_rate_and_the_advice(run):
    ReferenceTrial(0, {0: 0.25}, 24).write(run)
    edit_evaluation(run, lambda methods: methods["raft"].update(domain=methods["base"]["domain"]))
    page = write_report(run).read_text()

    assert "25% of 24 rows in the template" in page
    assert "try teacher.reference=auto" in page


@pytest.mark.parametrize("losses", [(2.1, 2.6, 1.9, 2.0, 2.4), (2.4, 2.0, 2.5, 2.3, 2.3)])
def test_five_losses_show_no_trend(losses):
    said = advice(losses, repeats=1)

    assert "learner.epochs=6" in said
    assert "learner.lr" not in said
