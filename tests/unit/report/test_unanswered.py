"""Every output shows declined and invented answers and search, and the verdict and advice use them."""

import pytest
from plain_comparison import evaluation

from raft_ray.data import Row
from raft_ray.evaluate.answers import Answer
from raft_ray.evaluate.learning_scores import accuracy_part, outcomes_part, unanswerable_part
from raft_ray.report.details import summary_table
from raft_ray.report.unanswered import answering_advice, unanswerable_questions
from raft_ray.report.verdict import verdict


def first(count, total=40):
    return [place < count for place in range(total)]


def scores(right, declined=0, admitted=0, search=20):
    """Returns a model's scores on 40 answerable and 5 unanswerable questions."""
    rows = [Row(n, n + 1, [{"role": "user", "content": f"Plan {n}?"}], "", []) for n in range(5)]
    return evaluation(
        [],
        0.01,
        ifeval=None,
        domain=accuracy_part(first(right)),
        outcomes=outcomes_part(first(right), first(right + declined)),
        search=accuracy_part(first(search)),
        unanswerable=unanswerable_part(rows, [Answer("It costs $9.")] * 5, first(admitted, 5)),
    )


def test_the_table_has_search_beside_the_models_and_counts_few_cases():
    grid = summary_table({"main": "raft", "methods": {"base": scores(0), "raft": scores(30, 4, 4)}})
    lines = {label: cells for label, *cells in zip(*(column.cells for column in grid.columns), strict=True)}
    values = {label: [str(cell).partition("\n")[0] for cell in cells] for label, cells in lines.items()}

    assert str(grid.columns[-1].header) == "Search"
    assert values["Domain: accuracy"] == ["0.0%", "75.0%", "50.0%"]
    assert (values["Domain: declined"][1], values["Domain: wrong"][1]) == ("10.0%", "15.0%")
    assert lines["Domain: invented"] == ["5 of 5", "1 of 5", ""]


@pytest.mark.parametrize(
    ("own", "in_headline", "in_advice"),
    [
        (scores(30, 4, 4), [], []),
        (scores(20, 0, 4), [], ["Search"]),
        (scores(10, 0, 4), ["Search"], ["Search"]),
        (scores(30, 0, 2), ["invents"], ["invents"]),
        (scores(30, 5, 4), [], ["declines"]),
    ],
)
def test_verdict_and_advice_name_what_went_wrong(own, in_headline, in_advice):
    headline = verdict("raft", {"base": scores(0), "raft": own}).headline
    advice = " ".join(answering_advice(own, "I cannot say."))
    words = ("Search", "invents", "declines")

    assert [word for word in words if word in headline] == in_headline
    assert [word for word in words if word in advice] == in_advice


def test_the_invented_answers_are_listed_first():
    _, (_, examples), _ = unanswerable_questions("raft", {"base": scores(0), "raft": scores(30, 0, 4)})

    assert [example.prompt for example in examples[:2]] == ["Plan 4?", "Plan 0?"]
    assert [column.tone for column in examples[1].columns] == ["s-bad", "s-good"]
