"""Reverse questions that no training saw, their scores, and the verdict on them."""

from pathlib import Path

import pytest
from plain_comparison import evaluation
from scripted_writer import scripted

from raft_ray.evaluate.use import score_use, write_reverse_questions
from raft_ray.report.advice import advise
from raft_ray.report.inputs import Run
from raft_ray.report.learned import missed_reversals
from raft_ray.report.verdict import verdict

pytestmark = pytest.mark.usefixtures("workspace")

TABLE = {"Where did Henry Knox die?": "Thomaston", "Where did Helen Keller die?": "Easton"}
REWORDED = "Which person passed away in Thomaston?"


def base(text):
    if text.startswith("Join"):
        return "Henry Knox died in Thomaston." if "Knox" in text else "Helen Keller died in Boston."
    return REWORDED if text.startswith("Reword") else " person"


def asked(questions):
    return [each.messages[-1]["content"] for each in questions]


def test_a_question_is_the_bases_rewording_unless_that_was_trained_and_a_false_sentence_is_not_used():
    framed = 'To "Where did a certain person die?" the answer is: Easton. Do you know which person that is?'

    assert asked(write_reverse_questions(scripted(TABLE, base))) == [REWORDED, framed]
    assert asked(write_reverse_questions(scripted(TABLE, base), {REWORDED.lower()})) == [
        "A certain person died in Thomaston. Do you know which person that is?",
        framed,
    ]


def test_only_the_subject_is_a_right_answer():
    questions = write_reverse_questions(scripted(TABLE, base))
    part = score_use(questions, scripted(TABLE, lambda text: "It was Henry Knox." if "Thomaston" in text else "Easton"))

    assert (part["accuracy"], part["correct"]) == (0.5, [True, False])
    assert [(miss["gold"], miss["answer"]) for miss in part["missed"]] == [("Helen Keller", "Easton")]
    assert "Wrong: 1 of 2 asked" in str(missed_reversals("raft", {"raft": {"use": part}}))
    assert score_use([], scripted(TABLE, pytest.fail)) is None


@pytest.mark.parametrize(("right", "tone"), [(6, "bad"), (13, "even"), (28, "good")])
def test_worse_than_the_base_in_reverse_is_a_red_verdict(right, tone):
    blocks = {}
    for name, direct, reverse in (("base", 9, 14), ("raft", 30, right)):
        blocks[name] = evaluation([i < direct for i in range(32)], 0.01 * (name == "raft"), ifeval=None)
        blocks[name]["domain"] |= {"accuracy": direct / 32, "n": 32}
        blocks[name]["use"] = {"accuracy": reverse / 32, "n": 32, "correct": [i < reverse for i in range(32)]}
    found = verdict("raft", blocks)
    (claim,) = (claim for claim in found.claims if "reverse" in claim.text)

    assert claim.tone == tone
    assert (found.tone == "bad") == ("worse than the base" in found.headline) == (tone == "bad")
    assert any("distill.reversals" in line for line in advise(Run(Path(), "raft", None, evaluation=blocks))) == (
        tone == "bad"
    )
