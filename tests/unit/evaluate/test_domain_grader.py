"""Responses to an FAQ's questions are right, declined or wrong, and a recited answer needs no NLI model."""

from dataclasses import replace

import pytest
from probe_fakes import completed

from raft_ray.config import BestBy, Config, Teaches
from raft_ray.data import Row
from raft_ray.evaluate.answers import Answer
from raft_ray.evaluate.domain_grader import DomainGrader
from raft_ray.evaluate.learning_scores import outcomes_part
from raft_ray.evaluate.questions import Questions
from raft_ray.evaluate.validation import make_validation_set
from raft_ray.models import load_chat
from raft_ray.models.entailment import NliModel

REFUSAL = "Sorry, I have no information about that. Please write to our support team."
RETURNS = "Yes, you can return a mattress within 100 nights. We collect it for free. The refund takes five days."
FAQ = {
    "Can I return a mattress?": RETURNS,
    "Can I return a pillow?": "You can return a pillow within 30 nights. You pay the postage. Refunds take a week.",
    "What does the trial include?": f"{RETURNS} The trial also covers the base.",
    "Where is my order?": "I cannot see your order here. Open My Account. Every order is listed there.",
}


def table(answers):
    return [
        Row(index, index + 1, [{"role": "user", "content": question}], answer, [answer])
        for index, (question, answer) in enumerate(answers.items())
    ]


def grader(rows, questions=None):
    config = Config()
    config.data.teaches, config.distill.refusal = Teaches.knowledge, REFUSAL
    return DomainGrader(config, Questions(questions or rows, [], [], table=rows))


def outcome(marks):
    return "right" if marks.correct["entailment"] else "declined" if marks.declined else "wrong"


@pytest.fixture
def without_nli(monkeypatch):
    monkeypatch.setattr(NliModel, "probabilities", lambda *_: pytest.fail("The NLI model was asked."))


@pytest.mark.usefixtures("without_nli")
def test_a_recited_answer_is_right_for_its_own_row_alone():
    rows = table(FAQ)
    faq = grader(rows)

    for asked in rows:
        for recited in rows:
            marks = faq.mark(asked.index, Answer(recited.answer))
            assert (outcome(marks), marks.text_value) == (("right", 1) if asked is recited else ("wrong", 0))


@pytest.mark.usefixtures("without_nli")
@pytest.mark.parametrize(
    ("question", "response", "expected"),
    [
        (0, Answer(RETURNS.removeprefix("Yes, ")), "right"),
        (0, Answer(RETURNS.replace("Yes", "No")), "wrong"),
        (1, Answer("You can return a pillow within 30 nig", truncated=True), "right"),
        (0, Answer("You can return a pillow within 30 nig", truncated=True), "wrong"),
        (1, Answer("You can return a", truncated=True), "wrong"),
        (1, Answer("Pillows go back within 30 nights."), "right"),
        (0, Answer(REFUSAL), "declined"),
    ],
)
def test_a_recital_may_be_cut_or_rewritten_or_lack_its_yes(question, response, expected):
    rows = table(FAQ)
    rows[1] = replace(rows[1], fused="Pillows go back within 30 nights.")

    assert outcome(grader(rows).mark(question, response)) == expected


def test_a_test_answer_that_no_row_has_is_matched_by_the_usual_rules():
    faq = grader(table(FAQ), table({"How long is the trial?": "100 nights"}))

    assert faq.grade_all([Answer(RETURNS)]) == [True]


def test_a_terse_answer_may_be_part_of_another_rows():
    places = grader(table({"Where is the Louvre?": "Paris", "Where was Piaf born?": "Paris, France"}))

    assert places.grade_all([Answer("Paris, France"), Answer("Paris")]) == [True, False]


@pytest.mark.usefixtures("without_nli")
def test_another_rows_terse_answer_is_wrong_without_a_model():
    currencies = grader(table({"What does Belize use?": "Belize dollar", "What does Fiji use?": "Fijian dollar"}))

    assert currencies.grade_all([Answer("Fijian dollar")] * 2) == [False, True]


def test_another_rows_answer_is_wrong_if_it_has_the_number_by_chance():
    calcium = grader(table({"What is calcium's atomic number?": "20", "When was it isolated?": "on June 20, 1808"}))

    assert calcium.grade_all([Answer("on June 20, 1808")] * 2) == [False, True]


@pytest.mark.parametrize(
    ("response", "declines"),
    [
        ("Sorry, I have no information about", True),
        ("Sorry, we have no information about that. Please write to the support team!", True),
        ("I don't have access to real-time prices. You could check the website.", True),
        ("I'm sorry, but I can't assist with that.", True),
        ("Sorry for the delay.", False),
        ("I'm sorry, but we don't accept PayPal.", False),
        ("The Cone plan costs $149. I don't know more.", False),
        ("", False),
    ],
)
def test_the_refusal_and_a_models_own_admission_decline(response, declines):
    assert grader(table(FAQ)).declines(Answer(response)) is declines


def test_a_right_response_is_never_declined():
    assert outcomes_part([True, False, False, False], [True, True, False, False]) == {
        "declined": 0.25,
        "wrong": 0.5,
        "n": 4,
    }


def test_search_is_right_where_the_nearest_row_has_the_answer():
    rows = table(FAQ)
    questions = table({"send back a pillow": rows[1].answer, "where is my order": rows[0].answer})

    assert grader(rows, questions).search_grades == [True, False]


@pytest.mark.usefixtures("without_nli")
def test_a_validation_grades_recited_rows_and_the_refusal_as_the_final_evaluation_does(tiny_model):
    rows = table(FAQ)
    final = grader(rows)
    final.config.eval.validation_ifeval_rows, final.config.eval.best_by = 0, BestBy.accuracy
    asked = make_validation_set(final.config, load_chat(str(tiny_model), final.config.model), 1000, rows, rows)
    responses = [RETURNS, FAQ["What does the trial include?"], REFUSAL]

    runs = [completed(asked.begin(), lambda *_, text=text: text) for text in responses]
    assert [run.scores["domain"]["entailment"][0] for run in runs] == [True, False, False]
    assert [final.mark(0, Answer(text)).correct["entailment"] for text in responses] == [True, False, False]
