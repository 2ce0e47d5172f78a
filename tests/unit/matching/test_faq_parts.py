"""Addresses, lists and an opening Yes or No are graded and trained as they are written."""

import pytest

from raft_ray.api import grade
from raft_ray.config import RefineConfig
from raft_ray.refine.guards import fired_guard
from raft_ray.refine.judges import Case
from raft_ray.refine.refiner import kept_verbatim

STEPS = "To return an item:\n1. Open your orders.\n2. Pick the item.\n3. Print the label."
MAIL = "Write to {}@example.com and we will reply within a day."
BY_KIND = RefineConfig(by_kind=True)


@pytest.mark.parametrize(
    ("answer", "right", "wrong"),
    [
        (MAIL.format("support"), "We reply within a day if you write to support@example.com.", MAIL.format("help")),
        (
            "https://status.example.com/",
            "It is at https://status.example.com.",
            "https://status.example.com/old/archive",
        ),
        (
            STEPS,
            "Open your orders, pick the item, and print the label.",
            "To return an item:\n1. Print the label.\n2. Pick the item.\n3. Open your orders.",
        ),
        ("We take these cards:\n- Visa\n- Mastercard\n- Amex", "We take Visa, Mastercard and Amex.", "We take Visa."),
        ("<p>Fill in the <b>form</b> and send it to us.</p>", "Fill in the form and send it to us.", "<p>Call us.</p>"),
    ],
)
def test_the_parts_of_an_answer_are_graded(answer, right, wrong):
    assert (grade("How does it work?", right, answer), grade("How does it work?", wrong, answer)) == (True, False)


def test_markup_counts_where_the_question_asks_for_it():
    assert not grade("Write it in bold, in HTML.", "Welcome to our shop", "<b>Welcome to our shop</b>")


@pytest.mark.parametrize("answer", ["Yes", "No.", "Nein", "はい", "https://example.com/trips", MAIL.format("a"), STEPS])
def test_such_an_answer_is_never_rewritten(answer):
    assert kept_verbatim(answer, BY_KIND) == "verbatim"
    assert kept_verbatim(answer, RefineConfig()) is None


@pytest.mark.parametrize(
    ("gold", "rewrite", "reason"),
    [
        ("Yes, dogs may come along on a lead.", "Dogs may come along on a lead.", "changed_form"),
        ("Yes, dogs may come along on a lead.", "Yes. On a lead, dogs may come along.", None),
        ("tin, zinc, lead", "They are lead, zinc and tin.", "changed_form"),
        ("tin, zinc, lead", "They are tin, zinc and lead.", None),
        ("2003 invasion of Iraq", "It happened in Iraq in 2003.", "graded_wrong"),
    ],
)
def test_a_rewrite_keeps_the_form_that_is_graded(gold, rewrite, reason):
    assert fired_guard(Case("What about it?", gold, rewrite), BY_KIND) == reason
