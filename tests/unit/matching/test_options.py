"""Options: a response is right for the one that it chooses, however they are offered, in evaluation and in stage 1."""

from functools import cache
from itertools import permutations

import pytest

from raft_ray.config import RefineConfig
from raft_ray.data import Row
from raft_ray.evaluate.domain import contains
from raft_ray.matching.options import options_of
from raft_ray.refine.guards import fired_guard
from raft_ray.refine.judges import Case

MOODS, CITIES = ["positive", "negative", "neutral"], ["Paris", "New York", "York"]
LETTERED = "Where is it?\nA. Paris\nB. New York\nC. York"
OFFERS = [
    (LETTERED, ["A", "B", "C"]),
    (LETTERED, CITIES),
    (LETTERED, ["A. Paris", "B. New York", "C. York"]),
    ("Q: Where is it? (A) Paris (B) New York (C) York\nA:", ["(A)", "(B)", "(C)"]),
    ("Where is it? Options: Paris, New York, York", CITIES),
    ("Where is it?\nOptions:\n- Paris\n- New York\n- York\nAnswer:", CITIES),
    ("Which is the oldest, Paris, York or New York?", CITIES),
    ("Classify the review as positive, negative, or neutral.\nIt broke.", MOODS),
    ('It broke. Choose from ["positive", "negative", "neutral"].', MOODS),
    ("It broke. Is this positive, negative or neutral?", MOODS),
    ("Labels:\n1. positive: it praises\n2. negative: it blames\n3. neutral: neither\n\nIt broke.", MOODS),
    ("Answer with card_fee/card/lost_card.", ["card_fee", "card", "lost_card"]),
    ("在哪里\nA、巴黎 B、纽约 C、约克", ["A", "B", "C"]),
    ("Reply with yes, maybe or never.", ["yes", "maybe", "never"]),
    ("Rate it on a scale from 1 to 5.", ["1", "3", "5"]),
]
CHOOSING = [
    "{0}",
    "I would say **{0}**, although some take it for {1}.",
    "Out of {1}, {2} and {0}, I take {0}.",
    "Rather than {1}, it is {0}.",
    "At first it looks like {1}. Overall, it is {0}.",
    "The answer is {1}. Wait, the correct answer is: {0}.",
    "The answer is {0}. Thus we can rule out {1}.",
    "{0}! So there is no need for {1}.",
    "{1} is incorrect.\n{0} is correct.\n{2} is incorrect.",
    "{1}: too far\n{0}: close\n{2}: far\nTherefore it is {0}.",
    "Not {1}, {0}.",
    "It is {0}, so it cannot be {1}.",
    "The answer is {0}\n{1} is too far.",
    '{{"why": "it resembles {1}", "result": "{0}"}}',
    "It resembles {1}. <answer>{0}</answer>",
    "{0}\nQuestion: And this one?\nAnswer: {1}",
]
UNDECIDED = [
    "- {0}\n- {1}\n- {2}",
    "{0}, {1}, {2}",
    'It is "{0}" or "{1}".',
    "The answer is {0}, {1}, or {2}.",
    "Neither {0} nor {1}.",
]


@cache
def rows_with_options(question, answers, choices):
    asked = [{"role": "user", "content": question}]
    rows = [Row(0, 1, asked, answer, [answer], list(choices) or None) for answer in answers]
    return list(zip(rows, options_of(rows), strict=True))


def right_for(response: str, question: str, answers: list[str], choices: list[str] | None = None) -> set[str]:
    """Those of `answers`, which are a test row each, that the response counts as."""
    rows = rows_with_options(question, tuple(answers), tuple(choices or ()))
    return {row.answer for row, options in rows if contains(response, row.answers, options)}


@pytest.mark.parametrize(("question", "answers"), [*OFFERS, ("It broke.", MOODS * 3)])
def test_a_response_is_right_for_the_option_that_it_chooses_and_no_other(question: str, answers: list[str]) -> None:
    for order in permutations(answers[:3]):
        for form in CHOOSING + UNDECIDED:
            response = form.format(*order)
            assert right_for(response, question, answers) == ({order[0]} if form in CHOOSING else set()), response


@pytest.mark.parametrize(("question", "answers"), OFFERS)
def test_stage_1_refuses_a_rewrite_that_names_the_answer_without_choosing_it(question: str, answers: list[str]) -> None:
    for gold, other in permutations(answers, 2):
        for text, guard in {
            f"It must be {gold}, though it looks like {other}.": None,
            f"It must be {other}, though it looks like {gold}.": "choice",
            f"It must be {gold} or {other}.": "choice",
        }.items():
            assert (
                fired_guard(Case("Which?", gold, text, context=question), RefineConfig(refuse_invented=False)) == guard
            ), text


def test_a_letter_chooses_its_text() -> None:
    for response in ("Paris is large, York is small. The answer is (C).", "Paris is large. Answer: C", "C."):
        assert right_for(response, LETTERED, CITIES) == {"York"}
    for response in ("The answer is a city.", "Answer: A city.", "The answer is A or C."):
        assert right_for(response, LETTERED, CITIES) == set()


def test_a_text_that_begins_like_a_letter_is_none() -> None:
    question, texts = "Which?\nA. C. elegans\nB. C. auris\nC. A yeast", ["C. elegans", "C. auris", "A yeast"]
    for letter, text in zip("ABC", texts, strict=True):
        assert right_for(f"The answer is {text}.", question, texts) == {text}
        assert right_for(f"The answer is ({letter}) {text}.", question, [*"ABC"]) == {letter}


@pytest.mark.parametrize("form", ["So the answer is {}.", "**Answer:** {}", r"\boxed{{{}}}", "<answer>{}</answer>"])
def test_of_yes_and_no_the_stated_answer_counts_and_not_the_reasoning(form: str) -> None:
    for pair in (["yes", "no"], ["true", "false"]):
        for answer in pair:
            assert right_for(f"It is true that no harm was found. {form.format(answer)}", "Is it?", pair) == {answer}


def test_the_end_of_a_scale_is_no_rating() -> None:
    assert right_for("From 1 to 5, I give it 3 out of 5.", *OFFERS[-1]) == {"3"}


def test_many_labels_and_choices_that_are_not_shown_lose_only_what_is_inside_a_longer_one() -> None:
    for answers, choices in ((CITIES * 2, None), (CITIES, CITIES)):
        assert right_for("She left Paris for New York.", "Where?", answers, choices) == {"Paris", "New York"}
    assert right_for("York, Paris", "Wo? Paris New York", CITIES, CITIES) == set()


@pytest.mark.parametrize(
    ("question", "answers", "response"),
    [
        ("Who won?", ["Obama", "Barack Obama"], "Barack Obama"),
        ("Side effects: headache, nausea or rash.\nName one.", ["nausea"], "headache, nausea or rash"),
        ("How many are left?", ["3", "2", "5"] * 3, "Of 5 she ate 2, and 3 are left."),
        ("He was one of three, born in Ulm, Germany, in 1879. Where?", ["Germany"], "In Ulm, Germany."),
        ("Select the median: 3, 9, 5", ["5"], "Without 3 and 9, 5 stays."),
        ("Is it safe?", ["yes", "no", "maybe"] * 3, "Yes, no harm was found."),
        ("Is it safe, yes or no?", ["yes", "no"] * 2, "No doubt about it: yes."),
    ],
)
def test_what_only_looks_like_another_option_does_no_harm(question: str, answers: list[str], response: str) -> None:
    assert answers[0] in right_for(response, question, answers)
